//! No text makes the parser, the warnings or the prefilter panic, and no message holds a control character.
#![no_main]

use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::{Expression, Grouping, Order, Prefilter, expression_warnings};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let mut messages = expression_warnings(text);
    match Expression::parse(text) {
        Ok(expression) => {
            let filter = FilterSpec { expression: Some(expression), ..Default::default() };
            Prefilter::new(&filter, None);
        }
        Err(error) => messages.push(error.to_string()),
    }
    Grouping::quoted_key(text);
    messages.extend(Order::from_wire(text).err().map(|error| error.to_string()));
    assert!(!messages.concat().contains(char::is_control));
});
