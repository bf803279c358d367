//! The nulls, maps and wrappers that databases write.

use crate::{csv, geojson, ndjson};

#[test]
fn the_null_of_postgresql_and_mysql_is_an_empty_cell() {
    let nulls = ["\\N"; 6].join("\t");
    csv(format!("lat\tlon\tno\tcreator\ttags\tnote\taudience\texpire_time\n1\t2\t{nulls}\n"))
        .column("alias", "no")
        .gives(&["2: 1 2 0"]);
    csv("lat,lon,note\n1,2,\\No\n").gives(&[r"2: 1 2 0 note=\No"]);
    csv("lat,lon,expire_time\n1,2,NULL\n").gives(&["2: 1 2 0"]);
    csv("lat,lon,expire_time\n1,2,NA\n1,2,2030-01-01T00:00:00Z\n")
        .gives(&["2: 1 2 0", "3: 1 2 0 2030-01-01T00:00:00Z"]);
}

fn tags(cells: &[&str]) -> crate::File {
    let rows = cells.iter().map(|cell| format!("1,2,\"{}\"\n", cell.replace('"', "\"\"")));
    csv(format!("lat,lon,tags\n{}", String::from_iter(rows)))
}

#[test]
fn a_map_of_duckdb_gives_properties() {
    tags(&["{kind=cafe, name='Salt, Pepper', 'addr:city'=Bern, fee=NULL}"])
        .gives(&["2: 1 2 0 addr:city=Bern kind=cafe name=Salt, Pepper"]);
    tags(&[r"{'a:b'='it\'s'}"]).gives(&["2: 1 2 0 a:b=it's"]);
    tags(&["{a=1,\u{a0}b=2}"]).gives(&["2: 1 2 0 a=1 b=2"]);
    tags(&["{name=Old mill}"]).gives(&["2: 1 2 0 name=Old mill"]);
    tags(&["{a=1}", "{}", "{a=1, b=2}"]).gives(&["2: 1 2 0 a=1", "3: 1 2 0", "4: 1 2 0 a=1 b=2"]);
    tags(&["{name=Salt, Pepper}"]).gives(&["2! are unclear"]);
    csv("lat,lon,properties\n1,2,{a=1}\n").gives(&["2: 1 2 0 a=1"]);
}

#[test]
fn an_array_of_postgresql_with_equals_signs_stays_tags() {
    tags(&["{a=1,b=2}", "{a=1}", r#"{a=1,"b=x, y"}"#, r#"{"a=x y"}"#]).gives(&[
        "2: 1 2 0 #a=1 #b=2",
        "3: 1 2 0 #a=1",
        "4: 1 2 0 #a=1 #b=x, y",
        "5: 1 2 0 #a=x y",
    ]);
}

#[test]
fn the_wrappers_of_mongodb_give_their_values() {
    let point = r#"{"type":"Point","coordinates":[{"$numberDouble":"2.5"},{"$numberInt":"1"}]}"#;
    let row = format!(r#"{{"_id":{{"$oid":"65a0"}},"at":{point}}}"#);
    ndjson(&row)
        .gives(&["1: 1 2.5 0 _id=65a0"])
        .column("alias", "_id")
        .gives(&["1: 1 2.5 0 alias:65a0"]);
    geojson(format!(r#"{{"docks":[{row}]}}"#)).gives(&["1: 1 2.5 0 _id=65a0"]);
    for (member, read) in [
        (r#""a": { "$numberLong" : "9007199254740993" }"#, "a=9007199254740993"),
        (r#""a":[{"$numberDecimal":"1.10"},{"$numberDouble":"NaN"}]"#, r#"a=[1.10,"NaN"]"#),
        (r#""a":{"$date":{"$numberLong":"-1"}}"#, "a=1969-12-31T23:59:59.999Z"),
        (r#""expire_time":{"$date":1893456000000}"#, "2030-01-01T00:00:00Z"),
        (r#""expire_time":{"$date":"2030-01-01T00:00:00Z"}"#, "2030-01-01T00:00:00Z"),
        (r#""a":{"$oid":"x","b":1}"#, r#"a={"$oid":"x","b":1}"#),
        (r#""a":"{\"$oid\":\"x\"}""#, r#"a={"$oid":"x"}"#),
        (r#""properties":{"$oid":"x"}"#, "$oid=x"),
    ] {
        ndjson(format!(r#"{{"lat":{{"$numberInt":"1"}},"lon":2,{member}}}"#))
            .gives(&[&format!("1: 1 2 0 {read}")]);
    }
    ndjson(r#"{"_id":{"$oid":"65a0"},"lat":1,"lon":2}"#)
        .column("alias", "_id.$oid")
        .gives(&["1: 1 2 0 alias:65a0"]);
}
