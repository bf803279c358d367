//! The files in `cases/`: one for each fault that was met with public data.

use std::path::{Path, PathBuf};

use anchorhold_files::{AnchorRecord, FileFormat, Writer, encoding};

use crate::{File, csv, file, gzip, ndjson, utf16};

/// Every case, by its name.
pub(crate) fn paths() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/cases");
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| FileFormat::of(path).is_some()).collect();
    paths.sort();
    paths
}

fn case(number: &str) -> File {
    let is_it = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with(number);
    let path = paths().into_iter().find(is_it).unwrap();
    file(FileFormat::of(&path), std::fs::read(path).unwrap())
}

#[test]
fn an_id_and_a_revision_of_the_users_own_stay_properties() {
    case("02").says_nothing().gives(&[
        "2: 52.5201 13.4049 74 ID=VALVE-017 kind=valve revision=C",
        "3: 52.5202 13.4051 74 ID=VALVE-018 kind=valve revision=D",
    ]);
    let feature = r#"{"type":"Feature","id":7,"geometry":{"type":"Point","coordinates":[2,1,3]}"#;
    ndjson(format!("{feature}}}\n{feature},\"properties\":{{\"id\":\"a\"}}}}"))
        .gives(&["1: 1 2 3 id=7", "2: 1 2 3 feature.id=7 id=a"])
        .says("feature.id");
}

#[test]
fn the_height_of_an_object_is_not_its_altitude() {
    let rows = ["2: 48.1374 11.5755 0 height=18 name=Lime tree", "3: 48.1374 11.5756 0 name=Bench"];
    case("03")
        .gives(&[rows[0], rows[1], "4: 48.1375 11.5757 0 height=120 name=Radio mast"])
        .says("--column height_m=height");
    csv("lat,lon,height,altitude\n1,2,18,500\n")
        .gives(&["2: 1 2 18 altitude=500"])
        .says("both height and altitude")
        .column("height_m", "altitude")
        .gives(&["2: 1 2 500 height=18"])
        .says_nothing();
    csv("lat,lon,height\n1,2,18\n").column("height_m", "").gives(&["2: 1 2 0 height=18"]);
}

#[test]
fn a_quote_that_swallows_rows_fails_with() {
    case("04")
        .fails_with(&["line 3", "--plain-quotes"])
        .dialect(|it| it.plain_quotes = true)
        .gives(&[
            "2: 50.1 8.6 150 name=Gate",
            "3: 50.11 8.61 151 name=\"Old mill",
            "4: 50.12 8.62 152 name=Bridge",
            "5: 50.13 8.63 153 name=Tower",
        ]);
    csv("lat,lon,name\n1,2,\"Mill\n3,4,Pipe 12\"\n")
        .fails_with(&["line 2", "line 3", "--plain-quotes", "--multiline-cells"])
        .dialect(|it| it.multiline_cells = true)
        .gives(&["2: 1 2 0 name=Mill\n3,4,Pipe 12"]);
    csv("name,lat,lon\n\"Mill,1,2\nBridge,3,4\n\"Tower\",5,6\n").fails_with(&["line 2"]);
    csv("name,lat,lon\n\"Mill\nBridge,3,4\nTower\",5,6\n").fails_with(&["line 2", "line 3"]);
    csv("a,lat,lon,b\n\"x\ny\",1,2,\"z\nw\"\n").gives(&["2: 1 2 0 a=x\ny b=z\nw"]);
}

#[test]
fn another_crs_fails_with() {
    case("05")
        .fails_with(&["crs", "EPSG::4301", "ogr2ogr -f GeoJSON -t_srs EPSG:4326"])
        .mapping(|it| it.ignores_crs = true)
        .gives(&["2: 35.68 139.77 40 name=Survey pin"]);
    for name in ["OGC:1.3:CRS84", "EPSG::4326", "EPSG::4979"] {
        let text = String::from_utf8(case("05").bytes).unwrap().replace("EPSG::4301", name);
        crate::geojson(text).gives(&["2: 35.68 139.77 40 name=Survey pin"]);
    }
}

#[test]
fn rows_without_a_height_are_counted() {
    case("06").says("no height in 1 row (line 3)").gives(&[
        "2: 39.74 -104.99 1592 name=Lobby",
        "3: 39.7401 -104.99 0 name=Lift",
        "4: 39.7402 -104.99 1592 name=Stairs",
    ]);
}

#[test]
fn a_property_may_be_named_like_a_field() {
    case("07").gives(&[
        "2: 40.41678 -3.70379 705 Latitude=40.41678 Longitude=-3.70379 name=Clock",
        "3: 40.417 -3.704 705 Latitude=40.417 Longitude=-3.704 name=Statue",
    ]);
    csv("lat,lon,quality,space,orientation\n1,2,good,12,north\n")
        .gives(&["2: 1 2 0 orientation=north quality=good space=12"])
        .says("quality stays a property")
        .says("space stays a property")
        .says("orientation stays a property");
    csv("lat,lon,quality\n1,2,good\n1,2,0.5\n")
        .gives(&["2! --column quality= keeps", "3: 1 2 0 quality:0.5"])
        .column("quality", "")
        .gives(&["2: 1 2 0 quality=good", "3: 1 2 0 quality=0.5"]);
}

#[test]
fn an_object_under_tags_becomes_properties() {
    case("08").gives(&[
        "1: 59.3293 18.0686 50 amenity=bench",
        "2: 59.3294 18.0687 50 amenity=cafe cuisine=tea;cake",
    ]);
    csv("lat,lon,a,tags\n1,2,x,\"{\"\"a\"\":\"\"y;z\"\"}\"\n").gives(&["2: 1 2 0 a=x tags.a=y;z"]);
}

#[test]
fn an_export_has_no_formula_and_gives_the_same_text_back() {
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(FileFormat::Csv, &mut bytes).unwrap();
    for row in case("09").read().unwrap().0 {
        writer.add(&AnchorRecord::from(row.anchor.unwrap())).unwrap();
    }
    writer.end().unwrap();
    let text = String::from_utf8(bytes).unwrap();
    assert!(text.contains(r#",1.0,2.0,3.0,,,,,,,,,"[""+41""]",{},,'=2+3,"#), "{text}");
    csv(text).gives(&["2: 1 2 3 by:=2+3 #+41", "3: 1.1 2 3 by:@night-shift #-1st-floor"]);
}

#[test]
fn decimal_commas_are_read() {
    case("10")
        .says("decimal")
        .gives(&["2: 48.20849 16.37208 215.5 name=Brunnen", "3: 48.2086 16.3723 216 name=Tor"]);
}

#[test]
fn a_file_that_is_not_utf8_needs_the_name_of_its_encoding() {
    let second = "3: 45.7642 4.8359 219 name=Pont";
    case("11")
        .fails_with(&["line 2 is not UTF-8", "--encoding windows-1252"])
        .encoding("windows-1252")
        .gives(&["2: 45.764 4.8357 220 name=Café façade", second])
        .encoding("cp1251")
        .gives(&["2: 45.764 4.8357 220 name=Cafй faзade", second])
        .says_nothing();
}

#[test]
fn every_case_is_the_same_with_a_byte_order_mark_other_line_ends_gzip_or_no_name() {
    let rows = |file: File| file.read().map(|(rows, _)| rows).map_err(|error| error.to_string());
    for path in paths() {
        let (format, bytes) = (FileFormat::of(&path), std::fs::read(&path).unwrap());
        let text = encoding("latin1").unwrap().decode(&bytes).0.replace("\r\n", "\n");
        let expected = rows(file(format, &bytes).encoding("latin1"));
        assert_eq!(rows(file(None, &bytes).encoding("latin1")), expected, "{path:?}");
        let unmarked = file(format, utf16(&text, u16::to_le_bytes, false));
        assert_eq!(rows(unmarked.encoding("utf-16le")), expected, "{path:?}");
        let (head, tail) = text.as_bytes().split_at(20);
        let variants = [
            format!("\u{feff}{text}").into_bytes(),
            utf16(&text, u16::to_le_bytes, true),
            utf16(&text, u16::to_be_bytes, true),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            text.trim_end().into(),
            [gzip(head), gzip(tail)].concat(),
        ];
        for (number, variant) in variants.into_iter().enumerate() {
            assert_eq!(rows(file(format, variant)), expected, "{path:?}, variant {number}");
        }
    }
}

#[test]
fn valid_geojson_is_read() {
    case("12").gives(&["2: 59.9139 10.7522 60 name=Pier", "3: 59.914 10.7524 60 name=Buoy"]);
    let point = r#"{"type": "Point", "coordinates": [2, 1, 3]}"#;
    crate::geojson(point).gives(&["1: 1 2 3"]);
    crate::geojson(format!("{{\"type\": \"Feature\",\n\"geometry\": {point}}}"))
        .gives(&["1: 1 2 3"]);
}

#[test]
fn a_sequence_of_rfc_8142_is_read() {
    case("13").gives(&["1: 60.1699 24.9384 30 name=Tram stop", "2: 60.17 24.9386 30 name=Kiosk"]);
}

#[test]
fn usual_column_names_are_known() {
    case("14")
        .gives(&["2: 35.6586 139.7454 62 name=Door", "3: 35.6587 139.7455 63 name=Desk"])
        .column("height_m", "z")
        .fails_with(&["no column \"z\"", "name, lat, long, altitude"]);
    csv("name,lat,east\nA,1,2\n").fails_with(&["name, lat, east", "--column longitude=NAME"]);
    case("08").column("height_m", "z").fails_with(&["no column \"z\"", "lat, lon"]);
}

#[test]
fn a_geopose_is_read() {
    case("15").gives(&["1: 37.8 -122.4 -12.5 [0.0, 0.0, 0.6, 0.8]"]).says_nothing();
}

#[test]
fn a_bad_row_is_named_by_its_line() {
    case("16").gives(&[
        "2: 1 2 3 name=Good",
        "3! \"oops\" is not a number",
        "4: 1 2 3 name=Good too",
    ]);
    csv("\r\nlat,lon\r\n\r\n\n\rx,2\n").gives(&["6! not a number"]);
}

#[test]
fn json_numbers_keep_their_bits_and_their_spelling() {
    case("18").gives(&["1: 47.003072476315204 8.5 400.62508108475356 firmware=1.10"]);
}
