//! Lists that other programs have turned into text.

use super::*;

fn row(name: &str, text: &str) -> File {
    ndjson(serde_json::json!({"lat": 1, "lon": 2, name: text}).to_string())
}

#[test]
fn the_lists_of_geopandas_and_gdal_are_read() {
    for tags in ["['pump' 'radio:ble:7']", "['pump',\n 'radio:ble:7']", "(2:pump,radio:ble:7)"] {
        row("tags", tags).gives(&["1: 1 2 0 #pump #radio:ble:7"]);
    }
    for audience in ["['creator' 'group:red']", "(2:creator,group:red)"] {
        row("audience", audience).gives(&["1: 1 2 0 for:creator+group:red"]);
    }
    for orientation in ["[0.  0.  0.6 0.8]", "(4:0,0,0.6,0.8)"] {
        row("orientation", orientation).gives(&["1: 1 2 0 [0.0, 0.0, 0.6, 0.8]"]);
    }
    row("tags", r#"["it's" 'a, b\\\xe9']"#).gives(&[r"1: 1 2 0 #a, b\é #it's"]);
    row("tags", "(0:)").gives(&["1: 1 2 0"]);
    row("tags", "(12:30)").gives(&["1: 1 2 0 #(12:30)"]);
    row("tags", "[draft]").gives(&["1: 1 2 0 #[draft]"]);
}

#[test]
fn a_list_whose_items_are_in_doubt_is_a_bad_row() {
    for tags in ["(2:a,b,c)", "(3:a,b,...)", "['a' ... 'z']", "['a' 'b"] {
        row("tags", tags).gives(&["1! are unclear"]);
    }
    row("audience", "(1:group:a,group:b)").gives(&["1! would make all anchors public"]);
    row("audience", "(2:creator)").gives(&["1! would make all anchors public"]);
}

#[test]
fn anchors_that_lose_their_audience_are_counted() {
    csv("lat,lon,audience\n1,2,\n1,2,creator\n1,2,(1:group:red)\n")
        .column("audience", "")
        .says("2 rows (the first on line 3): 2 anchors will be public");
}
