use anchorhold_model::{AccountNumber, AnchorId, RequestId};

use super::*;
use crate::convert::{AnchorDraft, alias_from_wire};
use crate::v1;

/// Whether an expression holds for an anchor with this name, the alias `Gate-7` and the creator `Zoë`.
fn holds(expression: &str, name: &str) -> bool {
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
    Expression::parse(expression).unwrap().holds(&anchor)
}

fn contains(name: &str, text: &str) -> bool {
    holds(&format!("properties.name:{}", serde_json::json!(text)), name)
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
        ("", ""),
    ] {
        assert!(contains(name, text), "{text} in {name}");
    }
    assert!(!contains("Genève", "geneve") && !contains("heath", "heathrow"));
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
        ["tags:'pump'", "tags:'Pum'", "properties.other:''", "alias:'zo' OR alias:'x'"]
    {
        assert!(!holds(expression, "X"), "{expression}");
    }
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
