//! No text makes the parser or the warnings panic, and no message holds a control character.
#![no_main]

use anchorhold_proto::query::{Expression, Grouping, Order, expression_warnings};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let mut messages = expression_warnings(text);
    messages.extend(Expression::parse(text).err().map(|error| error.to_string()));
    Grouping::quoted_key(text);
    messages.extend(Order::from_wire(text).err().map(|error| error.to_string()));
    assert!(!messages.concat().contains(char::is_control));
});
