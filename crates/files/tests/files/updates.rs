//! What a row changes of a stored anchor.

use anchorhold_files::{Plan, Reader, Row};

use crate::{File, csv, file, ndjson, render};

const STORED: &str = r#"{"lat": 1, "lon": 2, "ele": 3, "orientation": [1, 0, 0, 0], "quality": 0.5,
    "horizontal_accuracy_m": 4, "expire_time": "2030-01-01T00:00:00Z", "tags": ["t"], "a": "x", "b": "y"}"#;
const KEPT: &str = "[1.0, 0.0, 0.0, 0.0] ±4 quality:0.5 2030-01-01T00:00:00Z";

#[track_caller]
fn check(changes: File, expected: &str) {
    let stored = file(None, STORED).read().unwrap().0.remove(0).anchor.unwrap();
    let changes = changes.column("alias", "no").mapping(|it| it.updates = true);
    let plan = Plan::default();
    let mut reader = Reader::new(Box::new(&changes.bytes[..]), &changes.options, &plan).unwrap();
    let row = reader.next().unwrap().unwrap().anchor.unwrap();
    let anchor = Ok(reader.coverage().merge(&row, &stored));
    assert_eq!(render(Row { line: 1, anchor }), format!("1: {expected}"));
}

#[test]
fn what_the_file_has_no_column_for_stays() {
    check(csv("no,lat,lon,a\n7,5,6,z\n"), &format!("5 6 3 {KEPT} #t a=z b=y"));
    let tagged = csv("no,lat,lon,ele\n7,1,2,\n").mapping(|it| it.tags = vec!["u".to_owned()]);
    check(tagged, &format!("1 2 3 {KEPT} #t #u a=x b=y"));
    let dropped = csv("no,lat,lon,a,tags\n7,1,2,,\n");
    check(
        dropped.mapping(|it| it.drop = vec!["a".to_owned(), "tags".to_owned()]),
        &format!("1 2 3 {KEPT} #t a=x b=y"),
    );
    let object = r#"{"no": 7, "lat": 1, "lon": 2, "tags": {"a": null, "c": 1}}"#;
    check(ndjson(object), &format!("1 2 3 {KEPT} #t b=y c=1"));
}

#[test]
fn a_value_replaces_and_an_empty_one_removes() {
    let header = "no,lat,lon,ele,orientation,quality,horizontal_accuracy_m,expire_time,tags,a";
    check(csv(format!("{header}\n7,1,2,0,,,,,,\n")), "1 2 0 b=y");
    let object = r#"{"no": 7, "lat": 1, "lon": 2, "tags": ["u"], "b": null}"#;
    check(ndjson(object), &format!("1 2 3 {KEPT} #u a=x"));
}

#[test]
fn a_row_without_an_alias_is_bad() {
    csv("no,lat,lon\n,1,2\n")
        .mapping(|it| it.updates = true)
        .gives(&["2! --column alias=NAME"])
        .column("alias", "no")
        .gives(&["2! no alias"]);
}
