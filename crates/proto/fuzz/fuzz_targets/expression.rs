//! No text makes the parser panic, and no message holds a control character.
#![no_main]

use anchorhold_proto::query::{Dialect, Expression, Grouping, Order};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let parsed = [Dialect::Previous, Dialect::Current].map(|it| Expression::parse_in(it, text));
    let mut messages =
        Vec::from_iter(parsed.into_iter().filter_map(|it| Some(it.err()?.to_string())));
    Grouping::quoted_key(text);
    messages.extend(Order::from_wire(text).err().map(|error| error.to_string()));
    assert!(!messages.concat().contains(char::is_control));
});
