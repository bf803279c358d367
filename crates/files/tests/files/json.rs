//! The layouts of JSON, and GeoJSON's geometries.

use anchorhold_files::{FileFormat, Mapping};

use crate::{file, geojson, ndjson};

const POINT: &str =
    r#"{"type": "Feature", "geometry": {"type": "Point", "coordinates": [2, 1, 3]}}"#;

#[test]
fn records_are_found_in_any_container_under_any_name() {
    let row = r#"{"lat": "1", "lon": 2, "ele": 3}"#;
    let texts = [
        format!("[\n{row},\n{row}\n]"),
        format!("\n{row}\n{row}\n"),
        format!("{{\"version\": 0.6, \"elements\": [\n{row},\n{row}]}}"),
        format!(
            "{{\"links\": [{{}}], \"features\": [\n{POINT},\n{POINT}], \"type\": \"FeatureCollection\"}}"
        ),
        format!("\n{{\"type\": \"FeatureCollection\", \"features\": [{POINT}]}}\n{POINT}"),
        format!("\n\u{1e}{row}\n\u{1e}{row}"),
    ];
    for text in texts {
        for format in [None, Some(FileFormat::Geojson), Some(FileFormat::Ndjson)] {
            file(format, &text).gives(&["2: 1 2 3", "3: 1 2 3"]);
        }
    }
    ndjson("{\n \"lat\": 1,\n \"lon\": 2\n}\n").gives(&["1: 1 2 0"]);
    ndjson(r#"{"items": [{"a": 1}], "lat": 1, "lon": 2}"#).gives(&[r#"1: 1 2 0 items=[{"a":1}]"#]);
    geojson(r#"{"features": [ ], "type": "FeatureCollection"}"#).gives(&[]);
    ndjson("").gives(&[]);
}

#[test]
fn a_line_that_is_no_record_is_bad_and_the_next_is_read() {
    let text = "{\"lat\": 1,\n{\"lat\": 1}\n[1]\n{\"lat\": NaN}\n{\"lat\":1,\"lon\":2,\"a\":1,\"a\":2}\n\
                {\"lat\": 1, \"lon\": 2, \"a\": \"\\ud800\"}\n{\"lat\": 1, \"lon\": 2}";
    ndjson(text).gives(&[
        "1! not JSON",
        "2! longitude is missing; the row has lat",
        "3! not a JSON object",
        "4! not JSON: expected value at \"NaN}\"",
        "5! \"a\" is given twice",
        "6! surrogate",
        "7: 1 2 0",
    ]);
}

#[test]
fn a_document_that_is_cut_anywhere_or_has_a_wrong_bracket_fails_with() {
    let text = format!("{{\"type\": \"FeatureCollection\", \"features\": [{POINT}, {POINT}]}}");
    for length in 0..text.len() {
        geojson(&text[..length]).fails_with(&["not JSON"]);
    }
    geojson(format!("[{POINT},\n]")).fails_with(&["line 2", "no comma after the last"]);
    geojson(format!("[{{\"a\": 1,\n{POINT}\n]")).fails_with(&["line 3", "begins on line 1"]);
    geojson(r#"{"features": [7], "type": "FeatureCollection"}"#)
        .fails_with(&["no list of features"]);
}

#[test]
fn a_crs_is_found_wherever_it_stands() {
    let crs = r#""crs": {"type": "name", "properties": {"name": "EPSG:3857"}}"#;
    let texts = [
        format!("{{\"type\": \"FeatureCollection\", \"features\": [{POINT}], {crs}}}"),
        format!("{{{crs}, \"features\": [{POINT}]}}"),
        POINT.replace("\"geometry\"", &format!("{crs}, \"geometry\"")),
        POINT.replace("\"coordinates\"", &format!("{crs}, \"coordinates\"")),
        r#"{"geom": "SRID=3857;POINT(2 1)"}"#.to_owned(),
    ];
    for text in texts {
        geojson(text).fails_with(&["EPSG:3857", "ogr2ogr"]);
    }
}

#[test]
fn a_feature_is_one_point_or_has_its_position_in_its_properties() {
    let feature = |geometry: &str, properties: &str| {
        geojson(format!(
            r#"{{"type":"Feature","geometry":{geometry},"properties":{{{properties}}}}}"#
        ))
    };
    let point = |coordinates| format!(r#"{{"type":"Point","coordinates":{coordinates}}}"#);
    feature(&point("[\"2\", \"\u{2212}1\"]"), "").gives(&["1: -1 2 0"]);
    feature(&point("[2]"), "").gives(&["1! not [longitude, latitude]"]);
    feature(&point("[2, 1]"), r#""height_m": 3"#).gives(&["1: 1 2 3"]);
    feature(&point("[2, 1, 4]"), r#""height_m": 3"#).gives(&["1: 1 2 4 height_m=3"]);
    feature(&point("[2, 1, 4]"), r#""ele": 3"#).column("height_m", "ele").gives(&["1: 1 2 3"]);
    feature(&point("[2, 1, 4]"), "").column("height_m", "").gives(&["1: 1 2 0"]);
    let quake = || feature(&point("[2, 1, 4]"), r#""magType": "mb""#);
    quake().gives(&["1! depth in km"]).column("height_m", "").gives(&["1: 1 2 0 magType=mb"]);
    quake().mapping(|it| it.drop = vec!["magType".to_owned()]).gives(&["1: 1 2 4"]);
    feature(&point("[2, 1]"), r#""magType": "mb""#).gives(&["1: 1 2 0 magType=mb"]);
    geojson(format!(r#"{{"geometry":{},"properties":{{"tags":"a"}}}}"#, point("[2, 1]")))
        .gives(&["1: 1 2 0 #a"]);
    feature("null", r#""space": 7, "x_m": 1, "y_m": 2, "z_m": 3"#).gives(&["1: 7 1 2 3"]);
    feature(r#"{"type":"MultiPoint","coordinates":[[2,1],[4,3]]}"#, "").gives(&["1! -explode"]);
    feature(r#"{"type":"Polygon","coordinates":[]}"#, r#""n": 1, "e": 2"#)
        .gives(&["1! the geometry is a Polygon"])
        .column("latitude", "n")
        .column("longitude", "e")
        .gives(&["1: 1 2 0"]);
}

#[test]
fn nested_positions_and_the_json_of_the_api_are_read() {
    let geo = r#"{"pose": {"geo": {"latitudeDeg": 1, "heightM": 3, "orientation": {"w": 1}}},
        "accuracy": {"horizontalM": 4}, "expireTime": "2030-01-01T01:00:00+0100"}"#;
    geojson(geo).gives(&["1: 1 0 3 [0.0, 0.0, 0.0, 1.0] ±4 2030-01-01T00:00:00Z"]).says_nothing();
    ndjson(r#"{"pose": {"local": {"space": 7, "yM": 2}}}"#).gives(&["1: 7 0 2 0"]);
    ndjson(r#"{"location": {"lat": 1, "lng": 2, "city": "A"}}"#)
        .gives(&["1: 1 2 0 location.city=A"]);
    ndjson(r#"{"lat": 1, "lon": 2, "location": {"lat": 3}}"#)
        .gives(&[r#"1: 1 2 0 location={"lat":3}"#]);
    ndjson(r#"{"at": {"n": 1, "e": 2}}"#)
        .column("lat", "at.n")
        .column("lon", "at.e")
        .gives(&["1: 1 2 0"]);
}

#[test]
fn records_under_their_ids_are_rows_if_the_flag_names_their_object() {
    let list = |path: &'static str| move |it: &mut Mapping| it.list = Some(path.to_owned());
    let notes =
        "{\n\"-Nk3a\": {\"lat\": 1, \"lng\": 2},\n\"center\": {\"id\": 7, \"lat\": 3, \"lng\": 4}}";
    let rows = ["2: 1 2 0 id=-Nk3a", "3: 3 4 0 id=7"];
    for (text, path) in [
        (format!(r#"{{"notes": {notes}}}"#), "notes"),
        (
            format!(r#"{{"users": {{"a": {{"b": 1}}}}, "app": {{"v": 1, "notes": {notes}}}}}"#),
            "app.notes",
        ),
        (notes.replace("center", "b"), "."),
    ] {
        for format in [None, Some(FileFormat::Geojson), Some(FileFormat::Ndjson)] {
            let flag = format!("--list {path}");
            file(format, text.replace('\n', "")).fails_with(&[&flag]);
            file(format, &text)
                .fails_with(&[&flag])
                .mapping(list("other"))
                .fails_with(&[&format!("positions in \"{path}\"")])
                .mapping(list(path))
                .gives(&rows)
                .column("alias", "id")
                .gives(&["2: 1 2 0 alias:-Nk3a", "3: 3 4 0 alias:7"]);
        }
    }
    let named = |notes: &str| geojson(format!(r#"{{"notes": {notes}}}"#)).mapping(list("notes"));
    named("{}").gives(&[]);
    named(&format!(r#"{{"a": {POINT}, "b": [1], "c": {{"id": null, "lat": 1, "lon": 2}}}}"#))
        .gives(&["1: 1 2 3 id=a", "1! not a JSON object", "1: 1 2 0 id=c"]);
    named(r#"{"a": {"n": 1, "e": 2}}"#)
        .column("lat", "n")
        .column("lon", "e")
        .gives(&["1: 1 2 0 id=a"]);
    let record = |id| format!(r#""{id}": {{"lat": 1, "lon": 2, "a": "{}"}}"#, "x".repeat(2_000));
    let long = format!(r#"{{"notes": {{{}}}}}"#, Vec::from_iter((0..600).map(record)).join(","));
    let long = file(None, long).fails_with(&["--list notes"]).mapping(list("notes"));
    assert_eq!(long.read().unwrap().0.iter().filter(|row| row.anchor.is_ok()).count(), 600);
}

#[test]
fn a_single_record_with_a_nested_position_is_one_row() {
    let text = r#"{"location": {"lat": 1, "lon": 2}, "exit": {"lat": 3, "lon": 4}}"#;
    let row = [r#"1: 1 2 0 exit={"lat":3,"lon":4}"#];
    geojson(text).gives(&row).mapping(|it| it.list = Some(".".to_owned())).gives(&row);
}

#[test]
fn the_hint_names_the_parent_of_records_that_nest_their_positions_alike() {
    let record = r#"{"meta": {"t": "x"}, "where": {"lat": 1, "lon": 2}}"#;
    geojson(format!(r#"{{"notes": {{"a": {record}, "b": {record}}}}}"#))
        .mapping(|it| it.list = Some("other".to_owned()))
        .fails_with(&["positions in \"notes\""])
        .mapping(|it| it.list = Some("notes".to_owned()))
        .column("lat", "where.lat")
        .column("lon", "where.lon")
        .read()
        .map(|(rows, _)| assert_eq!(rows.iter().filter(|row| row.anchor.is_ok()).count(), 2))
        .unwrap();
}
