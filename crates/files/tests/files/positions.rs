//! Positions that are not under the usual names or in the usual list, and heights that mean unknown.

use anchorhold_files::{HeightUnit, Mapping, encoding};

use crate::{csv, file, geojson, ndjson};

const ROWS: &str = "[\n{\"lat\": 1, \"lon\": 2},\n{\"lat\": 3, \"lon\": 4}]";
const BOTH: [&str; 2] = ["2: 1 2 0", "3: 3 4 0"];
const POINT: &str = r#"{"type":"Point","coordinates":[2,1]}"#;

fn list(path: &str) -> impl FnOnce(&mut Mapping) {
    move |mapping| mapping.list = Some(path.to_owned())
}

#[test]
fn a_height_that_often_means_unknown_is_a_bad_row_and_a_flag_drops_it() {
    for marker in ["-999", "-999.9", "-9999", "9999"] {
        let files = [
            csv(format!("lat,lon,ele\n1,2,{marker}")),
            csv(format!("wkt\nPOINT (2 1 {marker})")),
            ndjson(format!("\n{{\"lat\":1,\"lon\":2,\"alt\":{marker}}}")),
            geojson(format!("\n{{\"type\":\"Point\",\"coordinates\":[2,1,{marker}]}}")),
            file(None, format!("<gpx>\n<wpt lat='1' lon='2'><ele>{marker}</ele></wpt></gpx>")),
            file(
                None,
                format!(
                    "<kml>\n<Placemark><Point><coordinates>2,1,{marker}</coordinates></Point></Placemark></kml>"
                ),
            ),
        ];
        for file in files {
            file.gives(&[&format!("2! the height is {marker},")])
                .mapping(|it| it.height_unit = Some(HeightUnit::Ft))
                .gives(&[&format!("2! --no-data-height={marker} ")])
                .mapping(|it| it.no_data_heights = vec![marker.to_owned()])
                .gives(&["2: 1 2 0"]);
        }
    }
    csv("lat;lon;ele\n1;2;5\n1;2;-999,90\n1;2;-999,9\n1;2;-32768\n")
        .gives(&["2: 1 2 5", "3! is -999.9,", "4! is -999.9,", "5! --no-data-height"])
        .mapping(|it| it.keeps_placeholders = true)
        .gives(&["2: 1 2 5", "3: 1 2 -999.9", "4: 1 2 -999.9", "5! --no-data-height"]);
}

#[test]
fn a_row_with_tick_marks_is_not_the_header() {
    for ticks in ["X,", ",Y", "X,Y"] {
        csv(format!("Stall,Sa,Su,North,East\nHoney,,,48.1,11.5\nCheese,{ticks},48.2,11.6\n"))
            .fails_with(&["line 1", "the columns are Stall, Sa, Su, North, East"]);
    }
    csv("Stalls, by day\nStall;2019;North;East\nHoney;X;48,1;11,5\nJam;;48,1;11,5\n")
        .fails_with(&["line 2", "Stall, 2019, North, East"]);
    csv("a,b,c,d\n1,2\n3,4\n").fails_with(&["the columns are a, b, c, d"]);
}

#[test]
fn a_real_header_is_not_skipped() {
    csv("Counts,by,year,\nX,Y,2019,2020\n2,1,\"a, b\",c\n").gives(&["3: 1 2 0 2019=a, b 2020=c"]);
    csv("#,shape,2019\n1,,\n2,POINT (2 1),a\n").gives(&["2! no position", "3: 1 2 0 #=2 2019=a"]);
    csv("# name,shape\na,POINT (2 1)\n").gives(&["2: 1 2 0 # name=a"]);
    csv("# Trees, 2019\nname,shape\na,POINT (2 1)\n").gives(&["3: 1 2 0 name=a"]);
    csv("緯度,経度は世界測地系\n2019\nlat,lon\n1,2\n").gives(&["4: 1 2 0"]);
}

#[test]
fn an_error_about_a_header_that_is_not_utf8_names_the_flag() {
    for (label, text) in
        [("shift_jis", "名称,緯度,経度\n門,1,2\n"), ("gbk", "名称,纬度,经度\n門,1,2\n")]
    {
        let bytes = encoding(label).unwrap().encode(text).0;
        csv(&bytes).column("latitude", "緯度").fails_with(&["not UTF-8", "--encoding"]);
        csv(&bytes).mapping(|it| it.drop = vec!["名称".into()]).fails_with(&["--encoding"]);
        csv(&bytes)
            .fails_with(&["not UTF-8", "--encoding"])
            .dialect(|it| it.encoding = encoding(label).ok())
            .gives(&["2: 1 2 0 名称=門"]);
    }
    csv(b"lat,lon,H\xf6he\n1,2,3\n").column("height_m", "z").fails_with(&["--encoding"]);
}

#[test]
fn coordinates_are_known_in_other_languages() {
    let names = [
        ("緯度", "経度"),
        ("纬度", "经度"),
        ("緯度", "經度"),
        ("위도(WGS84)", "경도(WGS84)"),
        ("Широта", "Долгота"),
        ("breedtegraad", "lengtegraad"),
        ("lat", "所在地_経度"),
    ];
    for (latitude, longitude) in names {
        csv(format!("{longitude},{latitude},X,ele\n2,1,a,3\n")).gives(&["2: 1 2 3 X=a"]);
        ndjson(format!("{{\"{latitude}\":1,\"{longitude}\":2}}")).gives(&["1: 1 2 0"]);
    }
}

#[test]
fn the_usual_names_win_over_other_languages_and_over_points() {
    csv("X,Y,緯度,経度\n2,1,3,4\n").gives(&["2: 1 2 0 経度=4 緯度=3"]);
    csv("WKT,緯度,経度\nPOINT (2 1),3,4\n").gives(&["2: 1 2 0 経度=4 緯度=3"]);
    csv("lat,lon,exit\n1,2,POINT (4 3)\n,,POINT (4 3)\n")
        .gives(&["2: 1 2 0 exit=POINT (4 3)", "3! no position"]);
    for stray in
        [r#"{"exit":"POINT (4 3)"}"#, r#"{"緯度":3,"経度":4}"#, r#"{"a":[{"lat":3,"lon":4}]}"#]
    {
        ndjson(format!("{stray}\n{{\"lat\":1,\"lon\":2}}\n{stray}")).gives(&[
            "1! no position",
            "2: 1 2 0",
            "3! no position",
        ]);
    }
}

#[test]
fn the_only_column_with_points_is_the_position() {
    let cell = POINT.replace('"', "\"\"");
    csv(format!("Trees\nname;Geo Shape\na;\"{cell}\"\nb;\nc;SRID=4326;POINT(2 1)\nd;POINT(2 1)\n"))
        .gives(&["3: 1 2 0 name=a", "4! no position", "5! 3 columns", "6: 1 2 0 name=d"])
        .says("\"Geo Shape\" holds points");
    csv("from,to\nPOINT (2 1),POINT (4 3)\n").fails_with(&["from, to", "--column geometry=from"]);
    csv("a,POINT (2 1)\nb,POINT (2 1)\n").fails_with(&["--header"]);
    let with_city = POINT.replace('}', r#","city":"A"}"#);
    ndjson(format!("{{\"a\":1,\"location\":{with_city}}}\n{{\"a\":2}}"))
        .gives(&["1: 1 2 0 a=1 location.city=A", "2! no position"]);
    ndjson(format!("{{\"from\":{POINT},\"to\":{POINT}}}")).gives(&["1! --column geometry="]);
}

#[test]
fn a_pair_in_one_value_is_read_in_the_usual_order_of_its_kind() {
    let pairs = ["(41.5, -87.5)", "41.5,-87.5", "41.5 -87.5", "41,5; -87,5", "41°30'N 87°30'W"];
    for pair in pairs {
        csv(format!("name,at\na,\"{pair}\"\n"))
            .column("geometry", "at")
            .gives(&["2: 41.5 -87.5 0 name=a"])
            .says("latitude first (--swap-lat-lon")
            .mapping(|it| it.swaps_lat_lon = true)
            .gives(&["2: -87.5 41.5 0 name=a"])
            .says("longitude first");
    }
    let lists = [csv("at\n\"[-87.5, 41.5]\"\n"), ndjson("\n{\"at\": [-87.5, 41.5]}")];
    for file in lists {
        file.column("geometry", "at").gives(&["2: 41.5 -87.5 0"]).says("longitude first");
    }
    ndjson(r#"{"type": "shop", "coordinates": [2, 1]}"#)
        .column("geometry", "coordinates")
        .gives(&["1: 1 2 0 type=shop"]);
    csv("geom\n\"41,5\"\n").gives(&["2! is not a point"]);
}

#[test]
fn a_name_that_states_the_order_of_a_pair_decides_it() {
    let pair = |name: &str, value: &str| {
        ndjson(format!(r#"{{"{name}": {value}}}"#)).column("geometry", name)
    };
    for name in ["latlng", "LatLong", "geo_lat_lon", "Latitude and longitude", "coords_yx"] {
        for value in ["[1, 2, 3]", r#""1, 2, 3""#, r#""POINT (2 1 3)""#] {
            pair(name, value).gives(&["1: 1 2 3"]).says_nothing();
        }
    }
    for name in ["lnglat", "population_lonlat", "Longitude/Latitude", "XY"] {
        for value in ["[2, 1, 3]", r#""2, 1, 3""#, r#""2 E; 1 N; 3""#] {
            pair(name, value).gives(&["1: 1 2 3"]).says_nothing();
        }
    }
    for (name, value) in [("latlng", "[1, 2]"), ("lnglat", r#""2, 1""#)] {
        pair(name, value).mapping(|it| it.swaps_lat_lon = true).gives(&["1: 1 2 0"]);
    }
}

#[test]
fn an_object_with_a_latitude_and_a_longitude_is_a_geometry_and_the_error_names_it() {
    for (row, path, anchor) in [
        (r#"{"_geoloc": {"lat": 1, "lng": 2}}"#, "_geoloc", "1 2 0"),
        (r#"{"at": {"_latitude": "1", "_longitude": "2", "alt": 3}}"#, "at", "1 2 3"),
        (r#"{"at": {"type": "home", "lon": 2, "lat": 1}}"#, "at", "1 2 0 at.type=home"),
        (r#"{"payload": {"a": 5, "at": {"lon": 2, "lat": 1}}}"#, "payload.at", "1 2 0 payload.a=5"),
    ] {
        let hint = format!("1! --column geometry={path}");
        for (text, errors) in
            [(format!("[{row},{row}]"), 2), (format!(r#"{{"hits":[{row},{row}]}}"#), 1)]
        {
            geojson(text)
                .gives(&vec![hint.as_str(); errors])
                .column("geometry", path)
                .gives(&[format!("1: {anchor}").as_str(); 2]);
        }
    }
    ndjson(r#"{"at": {"lat": null, "lng": 2}}"#)
        .column("geometry", "at")
        .gives(&["1! not a number"]);
    ndjson(r#"{"at": {"x": 1, "y": 2}}"#).column("geometry", "at").gives(&["1! Esri JSON"]);
}

#[test]
fn the_only_list_with_positions_is_found_at_any_depth() {
    let documents = [
        (format!(r#"{{"docks": {ROWS}}}"#), "docks"),
        (
            format!(r#"{{"links": [{{"a": 1}}], "data": {{"docks": {ROWS}, "n": 2}}}}"#),
            "data.docks",
        ),
        (format!(r#"{{"data": [{{"city": "A", "docks": {ROWS}}}]}}"#), "data.docks"),
        (format!(r#"[{{"page": 1}}, {{"docks": {ROWS}}}]"#), "docks"),
        (format!(r#"{{"center": {{"lat": 5, "lon": 6}}, "docks": {ROWS}}}"#), "docks"),
    ];
    for (text, path) in documents {
        geojson(&text).gives(&BOTH).says(&format!("the rows are the list {path};"));
        file(None, text.replace('\n', "")).gives(&["1: 1 2 0", "1: 3 4 0"]);
        geojson(&text).mapping(list(path)).gives(&BOTH);
    }
    geojson(format!(r#"{{"a": {{"b": [{{"at": {POINT}}}]}}}}"#)).gives(&["1: 1 2 0"]);
    geojson(format!(r#"{{"a": {{"b": {ROWS}, "crs": "EPSG:3857"}}}}"#)).fails_with(&["EPSG:3857"]);
    let row = format!(r#"{{"lat": 1, "lon": 2, "a": "{}"}}"#, "x".repeat(2_000));
    let long = format!(r#"{{"a": {{"b": [{}]}}}}"#, vec![row; 600].join(","));
    assert_eq!(file(None, long).read().unwrap().0.len(), 600);
}

#[test]
fn a_list_that_is_in_doubt_is_named_with_the_flag() {
    let two = format!(r#"{{"docks": {ROWS}, "bikes": [{{"lat": 5, "lon": 6}}]}}"#);
    geojson(&two).fails_with(&["bikes, docks", "--list bikes"]).mapping(list("docks")).gives(&BOTH);
    geojson(&two).mapping(list("dock")).fails_with(&["no list \"dock\""]);
    geojson(two.replace("docks", "items")).gives(&BOTH).says("--list bikes");
    let outer = r#"{"lat": 5, "lon": 6, "a": [{"lat":1,"lon":2}]}"#;
    let whole = r#"1: 5 6 0 a=[{"lat":1,"lon":2}]"#;
    geojson(outer).gives(&["1: 1 2 0"]).says("--list . ").mapping(list(".")).gives(&[whole]);
    ndjson(outer).gives(&[whole]).says("--list a");
    geojson(format!("{outer}{outer}")).gives(&[whole, whole]);
    geojson(format!("[{outer}]")).gives(&[whole]);
}

#[test]
fn a_feature_keeps_its_geometry_and_its_members_whatever_they_hold() {
    let properties =
        format!(r#"{{"exit":{POINT},"kids":[{{"lat":3,"lon":4}}],"緯度":5,"経度":6}}"#);
    let feature = format!(r#"{{"type":"Feature","geometry":{POINT},"properties":{properties}}}"#);
    let row = format!(r#"1: 1 2 0 exit={POINT} kids=[{{"lat":3,"lon":4}}] 経度=6 緯度=5"#);
    geojson(&feature).gives(&[&row]);
    let unplaced =
        format!(r#"{{"type":"Feature","geometry":null,"properties":{{"exit":{POINT}}}}}"#);
    geojson(format!(r#"{{"type":"FeatureCollection","features":[{feature},{unplaced}]}}"#))
        .gives(&[&row, "1! no position"]);
}
