use proptest::prelude::*;

use super::*;

#[track_caller]
fn refuses(text: &str, position: usize, words: &str) {
    let error = parse(text).unwrap_err();
    assert!(error.position == position && error.problem.contains(words), "{text}: {error}");
}

#[test]
fn what_is_unknown_is_refused_with_its_position() {
    refuses(" ", 2, "expected a field");
    refuses("status = 'open'", 1, "expected a field");
    refuses("size(tags) > 1", 1, "expected a field");
    refuses("-tags:'a'", 1, "expected a field");
    refuses("tags:'é' and tags:'b'", 10, "in capitals");
    refuses("tags:'a' tags:'b'", 10, "in capitals");
    refuses("tags:* AND alias:* OR creator:*", 20, "parentheses");
    refuses("(tags:*", 8, "closing");
    refuses("tags:*) OR (alias:*", 7, "or the end");
    refuses("tags = 'a'", 8, "tags:");
    refuses("alias:'a'", 7, "a colon");
    refuses("alias", 6, "expected =");
    refuses("alias = open", 9, "in quotes");
    refuses("alias == 1", 8, "in quotes");
    refuses("alias = 'a", 9, "not closed");
    refuses(r"alias = 'a\*'", 11, "escape");
    refuses("quality > '1'", 11, "number");
    refuses("quality > inf", 11, "number");
    refuses("update_time > '2027-02-30'", 15, "a time");
}

#[test]
fn each_limit_can_be_reached_but_not_crossed() {
    let long = |bytes: usize| format!("tags:'{}'", "a".repeat(bytes - 7));
    let wide = |count| vec!["tags:*"; count].join(" OR ");
    let deep = |levels| format!("{}tags:*{}", "(".repeat(levels), ")".repeat(levels));
    let negated = |levels| format!("{}tags:*", "NOT ".repeat(levels));
    for text in [long(2_048), wide(32), deep(8), negated(8)] {
        parse(&text).unwrap();
    }
    refuses(&long(2_049), 2_049, "2048 bytes");
    refuses(&"€".repeat(1_000), 683, "2048 bytes");
    refuses(&wide(33), 321, "32 comparisons");
    refuses(&deep(9), 9, "8 levels");
    refuses(&negated(9), 33, "8 levels");
}

proptest! {
    #[test]
    fn any_error_lies_within_the_text(
        text in r#"(NOT |AND |OR |tags|properties\.|update_time>'[-+0-9T:.é]{0,30}'|[()'"\\:*=<é1 ]){0,12}"#
    ) {
        if let Err(error) = parse(&text) {
            prop_assert!(error.position <= text.chars().count() + 1);
        }
    }
}
