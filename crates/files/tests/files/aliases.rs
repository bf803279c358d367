//! Aliases in files.

use crate::{csv, geojson, ndjson};

#[test]
fn a_named_column_is_the_alias_exactly_as_it_is_spelled() {
    csv("Asset;lat;lon\n007;1;2\n 1.50 ;1;2\n;1;2\n")
        .column("alias", "asset")
        .gives(&["2: 1 2 0 alias:007", "3: 1 2 0 alias:1.50", "4: 1 2 0"])
        .says("no alias in 1 row (line 4)");
    let row = |id: &str| format!("{{\"id\":{id},\"lat\":1,\"lon\":2}}\n");
    ndjson(["12345678901234567890", "[1]", r#""a\tb""#].map(row).concat())
        .column("alias", "id")
        .gives(&[
            "1: 1 2 0 alias:12345678901234567890",
            "2! text or a number",
            "3! control characters",
        ]);
    let point = r#""geometry":{"type":"Point","coordinates":[2,1]}"#;
    geojson(format!(r#"{{"type":"Feature","id":"ua-1",{point},"properties":{{}}}}"#))
        .column("alias", "id")
        .gives(&["1: 1 2 0 alias:ua-1"]);
}

#[test]
fn a_repeated_alias_is_a_bad_row_unless_the_first_was_bad() {
    csv("tag,lat,lon\na,91,2\na,1,2\nA,1,2\na,3,4\n").column("alias", "tag").gives(&[
        "2! 91",
        "3: 1 2 0 alias:a",
        "4: 1 2 0 alias:A",
        "5! line 3 has the alias",
    ]);
}

#[test]
fn a_column_called_alias_stays_a_property_in_other_files_and_in_exported_features() {
    csv("alias,lat,lon\nBob,1,2\nBob,1,2\n")
        .gives(&["2: 1 2 0 alias=Bob", "3: 1 2 0 alias=Bob"])
        .says("--column alias=alias");
    // As release c85054f wrote an anchor with this property.
    geojson(
        r#"{"type":"Feature","id":"00000001-02c9-80f0-9d2f-19ae3a70c76f","geometry":null,"properties":
        {"etag":"1-2","revision":2,"alias":"Bob","space":7,"x_m":1.0,"y_m":2.0,"z_m":3.0}}"#,
    )
    .gives(&["1: 7 1 2 3 alias=Bob"]);
}
