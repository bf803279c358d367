use anchorhold_model::{AccountNumber, AnchorId, RequestId};

use super::*;
use crate::convert::{AnchorDraft, alias_from_wire};
use crate::v1;

/// Whether an expression holds for an anchor with this name, the alias `Gate-7` and the creator `Zoë`.
fn holds_in(dialect: Dialect, expression: &str, name: &str) -> bool {
    let wire = v1::Anchor {
        pose: Some(v1::Pose::on_earth(47.0, 8.0, 0.0)),
        properties: [("name".to_owned(), name.to_owned())].into(),
        creator: "Zoë".to_owned(),
        tags: vec!["Pump".to_owned()],
        ..Default::default()
    };
    let draft = AnchorDraft::from_wire(wire).unwrap();
    let id = AnchorId::derive(AccountNumber(1), &draft.pose, RequestId(1), 0, 0);
    let anchor = Anchor { alias: alias_from_wire("Gate-7").unwrap(), ..draft.into_anchor(id) };
    Expression::parse_in(dialect, expression).unwrap().holds(&anchor)
}

/// The same for an expression on which both dialects must agree.
fn holds(expression: &str, name: &str) -> bool {
    let holds = holds_in(Dialect::Current, expression, name);
    assert_eq!(holds_in(Dialect::Previous, expression, name), holds, "{expression} of {name}");
    holds
}

/// A search with every character escaped.
fn search(text: &str) -> String {
    let escaped = String::from_iter(text.encode_utf16().map(|unit| format!("\\u{unit:04x}")));
    format!("properties.name:'{escaped}'")
}

fn contains(name: &str, text: &str) -> bool {
    holds(&search(text), name)
}

#[test]
fn a_search_within_text_ignores_the_case_in_every_script() {
    for (name, text) in [
        ("London Heathrow", "heath"),
        ("Genève", "NÈV"),
        ("Шереметьево", "шЕРЕ"),
        ("ΟΔΟΣ", "οδος"),
        ("Οδοστρωτήρας", "ΟΔΟΣ"),
        ("Hauptstraße", "STRASSE"),
        ("STRAẞE", "straße"),
        ("İstanbul", "istanbul"),
        ("Diyarbakır", "BAKIR"),
        ("東京国際空港", "国際"),
    ] {
        assert!(contains(name, text), "{text} in {name}");
    }
    assert!(!contains("heath", "heathrow"));
    assert!(holds_in(Dialect::Previous, &search(""), ""));
}

#[test]
fn only_in_the_current_dialect_a_search_ignores_accents_and_how_text_is_composed() {
    for (one, other) in [
        ("Genève", "geneve"),
        ("Zürich", "zurich"),
        ("Zürich", "zu\u{308}rich"),
        ("Zu\u{308}rich", "ZURICH"),
        ("Σύνταγμα", "ΣΥΝΤΑΓΜΑ"),
        ("Hà Nội", "ha noi"),
        ("\u{304c}", "\u{304b}\u{3099}"),
        ("\u{d55c}", "\u{1112}\u{1161}\u{11ab}"),
    ] {
        for (name, text) in [(one, other), (other, one)] {
            assert!(holds_in(Dialect::Current, &search(text), name), "{text} in {name}");
            assert!(!holds_in(Dialect::Previous, &search(text), name), "{text} in {name}");
        }
    }
    assert!(!holds("properties.name = 'Geneve'", "Genève"));
}

#[test]
fn the_marks_of_other_scripts_count_in_a_search() {
    for (one, other) in
        [("\u{304c}", "\u{304b}"), ("\u{d55c}", "\u{d558}"), ("कुल", "कल"), ("ป่า", "ปา")]
    {
        assert!(!contains(one, other) && !contains(other, one), "{one} and {other}");
    }
}

#[test]
fn every_character_folds_as_its_other_cases_do() {
    for character in char::MIN..=char::MAX {
        let text = character.to_string();
        let folded = fold_case(&text);
        assert_eq!(fold_case(&text.to_lowercase()), folded);
        assert_eq!(fold_case(&text.to_uppercase()), folded);
    }
}

#[test]
fn a_search_within_text_has_no_wildcards() {
    for sign in ["%", "_", "*", "\\", ".", "?"] {
        let text = format!("a{sign}c");
        assert!(contains(&format!("x{text}y"), &text) && contains(&text, sign), "{sign}");
        assert!(!contains("abc", &text) && !contains("ac", &text) && !contains("abc", sign));
    }
}

#[test]
fn a_colon_searches_each_text_field_but_still_tests_a_whole_tag() {
    let all = "alias:'GATE' AND creator:'OË' AND properties.name:'x' AND alias:'-7'";
    assert!(holds(all, "X") && holds("tags:'Pump'", ""));
    for expression in
        ["tags:'pump'", "tags:'Pum'", "properties.other:'x'", "alias:'zo' OR alias:'x'"]
    {
        assert!(!holds(expression, "X"), "{expression}");
    }
    assert!(!holds_in(Dialect::Previous, "properties.other:''", "X"));
}

#[test]
fn a_list_holds_if_one_of_its_values_is_equal() {
    let list = "properties.name IN ('open', 10, \"3\", -2.5, 'assigned', 7)";
    for name in ["open", "assigned", "3", "10", "1e1", "-2.50", "7"] {
        assert!(holds(list, name), "{name}");
    }
    for name in ["Open", "ope", "3.0", "2.5", ""] {
        assert!(!holds(list, name), "{name}");
    }
    assert!(holds("alias in('a','Gate-7') AND creator IN ('Zoë')", ""));
    assert!(holds("NOT properties.other IN ('', 0)", ""));
}
