//! What a row changes of a stored anchor.

use anchorhold_files::{AnchorRecord, Coverage, FileFormat, Reader, Row, Writer};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert::pose_from_wire;
use anchorhold_proto::v1;

use crate::{File, csv, file, ndjson, render};

const STORED: &str = r#"{"lat": 1, "lon": 2, "ele": 3, "orientation": [1, 0, 0, 0], "quality": 0.5,
    "horizontal_accuracy_m": 4, "expire_time": "2030-01-01T00:00:00Z", "tags": ["t"], "a": "x", "b": "y"}"#;
const KEPT: &str = "[1.0, 0.0, 0.0, 0.0] ±4 quality:0.5 2030-01-01T00:00:00Z";

fn anchor(text: &str) -> v1::Anchor {
    file(None, text).read().unwrap().0.remove(0).anchor.unwrap()
}

/// What the first row of an update says, and what it makes of an anchor.
#[track_caller]
fn apply(changes: File, stored: &v1::Anchor) -> (v1::Anchor, Coverage, v1::Anchor) {
    let changes = changes.mapping(|it| it.updates = true);
    let plan = changes.read().unwrap().1.plan;
    let mut reader = Reader::new(changes.open(), &changes.options, &plan).unwrap();
    let row = reader.next().unwrap().unwrap().anchor.unwrap();
    let merged = reader.coverage().merge(&row, stored, &changes.options.mapping);
    (row, reader.coverage().clone(), merged)
}

#[track_caller]
fn check_on(stored: &str, changes: File, expected: &str) {
    let anchor = Ok(apply(changes.column("alias", "no"), &anchor(stored)).2);
    assert_eq!(render(Row { line: 1, anchor }), format!("1: {expected}"));
}

#[track_caller]
fn check(changes: File, expected: &str) {
    check_on(STORED, changes, expected);
}

fn stored_in(account: u32, etag: &str) -> v1::Anchor {
    let anchor = anchor(STORED);
    let pose = pose_from_wire(anchor.pose).unwrap();
    let id = AnchorId::derive(AccountNumber(account), &pose, RequestId(1), 0, 0).to_string();
    let revision = u64::from_str_radix(&etag[2..], 16).unwrap();
    v1::Anchor { id, alias: "pump".to_owned(), etag: etag.to_owned(), revision, ..anchor }
}

fn export(format: FileFormat, anchor: &v1::Anchor) -> String {
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(format, &mut bytes).unwrap();
    writer.add(&AnchorRecord::from(anchor.clone())).unwrap();
    writer.end().unwrap();
    String::from_utf8(bytes).unwrap()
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

#[test]
fn a_row_without_a_position_keeps_that_of_its_anchor() {
    let changed = format!("1 2 3 {KEPT} #t a=z b=y");
    let feature = r#"{"type": "Feature", "geometry": null, "properties": {"no": 7, "a": "z"}}"#;
    let placemark = "<kml><Placemark><no>7</no><a>z</a></Placemark></kml>";
    for text in [
        "no,a\n7,z\n",
        "No\nStock, March\n\na;no;\nz;7;\n",
        "a\tNO\nz\t7\nno\t8\n",
        "no,lat,lon,ele,a\n7,,,,z\n",
        "no,wkt,a\n7,,z\n",
        r#"{"no": 7, "a": "z"}"#,
        r#"[{"no": 7, "lat": null, "lon": null, "a": "z"}]"#,
        r#"{"day": 3, "stock": {"rows": [{"no": 7, "a": "z"}]}}"#,
        feature,
        placemark,
    ] {
        check(file(None, text), &changed);
    }
    let turned = "no,height_m,orientation\n7,9,\"[0,1,0,0]\"\n";
    let kept = KEPT.replace("1.0, 0.0", "0.0, 1.0");
    check(csv(turned), &format!("1 2 9 {kept} #t a=x b=y"));
    // Names that were properties beside a position stay properties.
    check(csv("no,space\n7,4\n"), &format!("1 2 3 {KEPT} #t a=x b=y space=4"));
    let tree = file(None, feature.replace(r#""a": "z""#, r#""height": 12"#));
    check(tree, &format!("1 2 3 {KEPT} #t a=x b=y height=12"));
    let indoors = r#"{"space": 5, "x_m": 1, "y_m": 2, "z_m": 3}"#;
    check_on(indoors, csv("no,height\n7,2.5\n"), "5 1 2 3 height=2.5");
}

#[test]
fn an_update_needs_an_alias_column_and_takes_no_half_of_a_position() {
    let update = |text: &str| csv(text).mapping(|it| it.updates = true);
    update("no,a\n7,z\n").fails_with(&["no column is the alias", "--column alias=NAME"]);
    update("no,a\n7,z\n").column("alias", "no").says("no position in 1 row");
    update("no,lat\n7,1\n").column("alias", "no").fails_with(&["no column is the longitude"]);
    update("no,a,a\n7,1,2\n").column("alias", "no").fails_with(&["two columns are named"]);
    update("no,a\n7,\"x\n8,y\n9,z\"\n").column("alias", "no").fails_with(&["looks like a row"]);
    update("no,lat,lon\n7,1,\n").column("alias", "no").gives(&["2! longitude is missing"]);
}

#[test]
fn a_row_of_an_export_names_all_properties() {
    let stored = stored_in(1, "1-5");
    for format in [FileFormat::Csv, FileFormat::Tsv, FileFormat::Ndjson, FileFormat::Geojson] {
        let mut edited = stored.clone();
        edited.properties.remove("a");
        let text = export(format, &edited);
        let changes = || file(Some(format), &text).mapping(|it| it.updates = true);
        assert_eq!(apply(changes().says_nothing(), &stored).2, edited, "{format:?}");
        let only_b = changes().mapping(|it| it.keep = vec!["b".to_owned()]);
        assert_eq!(apply(only_b, &stored).2, stored, "{format:?}");
    }
    let trimmed = apply(csv("Alias,Etag,Create Time,c\npump,1-5,noon,z\n"), &stored).2.properties;
    assert_eq!(Vec::from_iter(trimmed.keys()), ["a", "b", "c"]);
}

#[test]
fn a_row_of_an_export_is_outdated_by_a_later_write_in_its_own_account() {
    let exported = stored_in(1, "1-5");
    let is_outdated = |text: &str, stored: &v1::Anchor| {
        apply(file(None, text), stored).1.exported().unwrap().is_outdated_by(stored)
    };
    let table = export(FileFormat::Csv, &exported);
    for text in [
        &export(FileFormat::Ndjson, &exported),
        &export(FileFormat::Geojson, &exported),
        &table.replace(",1-5,", ",05-Jan,"),
        &table,
        "alias,etag,c\npump,1-5,z\n",
    ] {
        assert!(!is_outdated(text, &exported), "{text}");
        assert!(is_outdated(text, &stored_in(1, "1-6")), "{text}");
    }
    assert!(!is_outdated(&table, &stored_in(2, "1-6")));
    assert!(!is_outdated(&table.replace(",1-5,", ",,"), &stored_in(1, "1-6")));
}

#[test]
fn a_column_that_is_nearly_a_stored_property_is_found() {
    let stored = anchor(r#"{"lat": 1, "lon": 2, "seat_count": 4, "Größe": 1, "kind": "x"}"#);
    let changes = csv("no,Seat Count,größe,kind,Kind\n7,5,,y,z\n").column("alias", "no");
    let (row, coverage, merged) = apply(changes, &stored);
    let pairs = [("größe", "Größe"), ("Kind", "kind"), ("Seat Count", "seat_count")];
    assert_eq!(
        coverage.similar_names(&row, &stored, &merged),
        pairs.map(|(a, b)| (a.into(), b.into()))
    );
}

#[test]
fn another_programs_etag_does_not_make_an_export() {
    let changes = |etag| csv(format!("alias,etag,a\npump,{etag},z\n")).column("alias", "alias");
    assert!(apply(changes("33a64df5"), &stored_in(1, "1-5")).1.exported().is_none());
    assert!(apply(changes("1-4"), &stored_in(1, "1-5")).1.exported().is_some());
}

#[test]
fn empty_braces_remove_the_stored_tags_unless_they_stand_among_objects() {
    check(csv("no,tags\n7,{}\n8,{a}\n"), &format!("1 2 3 {KEPT} a=x b=y"));
    check(csv("no,tags\n7,{}\n8,\"{\"\"a\"\":1}\"\n"), &format!("1 2 3 {KEPT} #t a=x b=y"));
    check(ndjson(r#"{"no": 7, "tags": {}}"#), &format!("1 2 3 {KEPT} #t a=x b=y"));
}
