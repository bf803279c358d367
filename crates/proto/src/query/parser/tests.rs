use proptest::prelude::*;

use super::*;

/// Parses a text that both dialects must read alike.
#[track_caller]
fn parse(text: &str) -> Result<Condition, ExpressionError> {
    let [previous, current] =
        [Dialect::Previous, Dialect::Current].map(|it| super::parse(it, text));
    assert_eq!(format!("{previous:?}"), format!("{current:?}"));
    current
}

#[track_caller]
fn refuses(text: &str, position: usize, words: &str) {
    let error = parse(text).unwrap_err();
    assert!(error.position == position && error.problem.contains(words), "{text}: {error}");
}

#[test]
fn only_the_current_dialect_refuses_values_that_are_easily_misread() {
    #[derive(serde::Deserialize)]
    struct Case {
        expression: String,
        problem: Option<String>,
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/queries/misreadings.json");
    let cases: Vec<Case> = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert!(!cases.is_empty());
    for Case { expression, problem } in cases {
        super::parse(Dialect::Previous, &expression).unwrap();
        let error = super::parse(Dialect::Current, &expression).err();
        assert_eq!(error.as_ref().map(|it| &it.problem), problem.as_ref(), "{expression}");
        if let Some(error) = error {
            assert!(matches!(expression.chars().nth(error.position - 1), Some('"' | '\'')));
        }
    }
}

#[test]
fn an_empty_list_and_a_minus_sign_are_refused_with_their_cause() {
    refuses("properties.team IN ( )", 22, "the list is empty");
    refuses("-alias='test-1'", 1, "write NOT");
    refuses("tags:* AND -(alias:*)", 12, "write NOT");
}

#[test]
fn what_is_unknown_is_refused_with_its_position() {
    refuses(" ", 2, "expected a field");
    refuses("status = 'open'", 1, "expected a field");
    refuses("size(tags) > 1", 1, "expected a field");
    refuses("-tags:'a'", 1, "expected a field");
    refuses("tags:'é' && tags:'b'", 10, "expected AND");
    refuses("tags:'a' tags:'b'", 10, "expected AND");
    refuses("tags:* AND alias:* OR creator:*", 20, "parentheses");
    refuses("tags:* and alias:* Or creator:*", 20, "parentheses");
    refuses("(tags:*", 8, "closing");
    refuses("tags:*) OR (alias:*", 7, "or the end");
    refuses("tags = 'a'", 8, "tags:");
    refuses("alias:a", 7, "a colon");
    refuses("create_time:'2027'", 13, "a colon");
    refuses("alias", 6, "expected =");
    refuses("alias = open", 9, "in quotes");
    refuses("alias == open", 10, "in quotes");
    refuses("alias === 1", 9, "in quotes");
    refuses("alias IN 'a'", 7, "parentheses");
    refuses("alias IN ()", 11, "in quotes");
    refuses("alias IN (open)", 11, "in quotes");
    refuses("alias IN ('a',)", 15, "in quotes");
    refuses("alias IN ('a' 'b')", 15, "a comma");
    refuses("alias NOT IN ('a')", 7, "before the field");
    refuses("tags IN ('a')", 6, "tags:");
    refuses("quality IN (1)", 9, "IN is for");
    for escape in ["00e", "+0e8", "00é8", "d83d", r"d83d\u0041", r"d83d\nde00", r"de00\ud83d"] {
        refuses(&format!(r"alias = 'a\u{escape}'"), 11, "four hex digits");
    }
    refuses("alias = 'a", 9, "not closed");
    refuses(r"alias = 'a\*'", 11, "escape");
    refuses("quality > '1'", 11, "number");
    refuses("quality > inf", 11, "number");
    refuses("update_time > '2027-02-30'", 15, "a time");
}

#[test]
fn an_error_after_an_unquoted_key_shows_how_to_quote_it() {
    for key in ["addr:city", "Asset Type", "Built in Year", "Do not use", "a/b", "@id", "size(m)"] {
        let error = parse(&format!("properties.{key} = 'a'")).unwrap_err();
        assert!(error.problem.contains("properties.\"KEY\""), "{key}: {error}");
        parse(&format!("properties.\"{key}\" = 'a'")).unwrap();
    }
    for text in ["properties.'a' b = 1", "alias b = 1", "properties.a = b"] {
        assert!(!parse(text).unwrap_err().problem.contains("KEY"), "{text}");
    }
}

/// Pairs of spellings that mean the same.
const SPELLINGS: [(&str, &str); 14] = [
    ("alias == 'a'", "alias = 'a'"),
    ("quality<>1", "quality != 1"),
    ("not tags:*", "NOT tags:*"),
    ("(tags:* AND alias:* and creator:*)", "(tags:* AND alias:* AND creator:*)"),
    ("(tags:* Or alias:*)", "(tags:* OR alias:*)"),
    ("createTime >= '2020-01-01'", "create_time >= '2020-01-01'"),
    ("updateTime:*", "update_time:*"),
    ("expireTime:*", "expire_time:*"),
    (r"tags:'Gen\u00e8ve \u00C8'", "tags:'Genève È'"),
    (r"properties.'\ud83d\ude00' = '\u0027\\u0027'", r#"properties.'😀' = "'\\u0027""#),
    (r"alias = '\/\b\f'", "alias = '/\u{8}\u{c}'"),
    ("properties.ชื่อ = 1", "properties.'ชื่อ' = 1"),
    ("properties.अक्षांश:*", "properties.'अक्षांश':*"),
    ("properties.பெயர்.e\u{301}<1", "properties.'பெயர்.e\u{301}'<1"),
];

#[test]
fn both_spellings_mean_the_same() {
    for (new, old) in SPELLINGS {
        let [one, other] = [new, old].map(|text| parse(text).unwrap());
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }
    for text in ["properties.createTime = 'a == b or c'", "properties.in:*", "properties.größe=1"]
    {
        parse(text).unwrap();
    }
}

#[test]
fn each_limit_can_be_reached_but_not_crossed() {
    let long = |bytes: usize| format!("tags:'{}'", "a".repeat(bytes - 7));
    let wide = |count| vec!["tags:*"; count].join(" OR ");
    let deep = |levels| format!("{}tags:*{}", "(".repeat(levels), ")".repeat(levels));
    let negated = |levels| format!("{}tags:*", "NOT ".repeat(levels));
    let list = |count| format!("alias IN ({})", vec!["1"; count].join(","));
    let with_list = |count| format!("{} OR {}", list(100), wide(count));
    let deep_list = deep(8).replace("tags:*", &list(2));
    for text in [long(2_048), wide(32), deep(8), negated(8), with_list(31), deep_list] {
        parse(&text).unwrap();
    }
    refuses(&long(2_049), 2_049, "2048 bytes");
    refuses(&"€".repeat(1_000), 683, "2048 bytes");
    refuses(&wide(33), 321, "32 comparisons");
    refuses(&deep(9), 9, "8 levels");
    refuses(&negated(9), 33, "8 levels");
    refuses(&negated(9).to_lowercase(), 33, "8 levels");
    refuses(&list(101), 211, "100 values");
    refuses(&list(2_000), 2_049, "2048 bytes");
    refuses(&with_list(32), 525, "32 comparisons");
    refuses(&["tags:'a'"; 33].join(" or "), 385, "32 comparisons");
}

proptest! {
    #[test]
    fn any_error_lies_within_the_text(
        text in r#"((?i:NOT |AND |OR | IN ?\()|tags|alias|properties\.|update(_t|T)ime>'[-+0-9T:.é]{0,30}'|==|<>|'\\u(d83d|de00|00e8|[0é]{0,4})|[()'"\\:*=<é1 ,\u{e48}]){0,12}"#
    ) {
        for dialect in [Dialect::Previous, Dialect::Current] {
            if let Err(error) = crate::query::parser::parse(dialect, &text) {
                prop_assert!(error.position <= text.chars().count() + 1);
            }
        }
    }

    #[test]
    fn any_mix_of_spellings_has_one_meaning(
        terms in prop::collection::vec((prop::sample::select(&SPELLINGS[..]), any::<bool>()), 1..8),
        junction in "(?i-u:AND|OR)",
    ) {
        let mixed = terms.iter().map(|((new, old), is_new)| if *is_new { *new } else { *old });
        let mixed = parse(&Vec::from_iter(mixed).join(&format!(" {junction} "))).unwrap();
        let capitals = junction.to_uppercase();
        let old = Vec::from_iter(terms.iter().map(|((_, old), _)| *old));
        let old = parse(&old.join(&format!(" {capitals} "))).unwrap();
        prop_assert_eq!(format!("{mixed:?}"), format!("{old:?}"));
    }

    #[test]
    fn any_text_comes_back_from_its_json_spellings(text in "(?s).{0,20}") {
        let escaped = String::from_iter(text.encode_utf16().map(|unit| format!("\\u{unit:04x}")));
        prop_assert_eq!(unquote(&format!("'{escaped}'")), Some(text.clone()));
        prop_assert_eq!(unquote(&serde_json::json!(text).to_string()), Some(text));
    }
}
