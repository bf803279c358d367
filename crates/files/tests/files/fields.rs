//! Which name gives which field, and what a field takes.

use anchorhold_files::{HeightUnit, Mapping, describe};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::{csv, gzip, ndjson};

#[test]
fn columns_are_known_as_other_programs_name_them() {
    let headers = [
        "LAT,Lng,Height (m)",
        "latitude_deg,longitude_deg,elevation_m",
        "decimalLatitude,decimalLongitude,ele",
        "@lat,@lon,alt",
        "Latitude (°),Longitude (°),Altitude [m]",
        "Y,X,Z",
    ];
    for header in headers {
        csv(format!("{header}\n1,2,3\n")).gives(&["2: 1 2 3"]);
    }
    csv("X,Y\n2,1\n").says("X and Y are read as longitude and latitude");
    csv("x,y,z\n2,1,3\n").fails_with(&["--column latitude=NAME"]);
    csv("space,x,y,z\n7,2,1,3\n").gives(&["2: 7 2 1 3"]);
    csv("WKT,height\nPOINT Z (2 1 3),9\nPOINT (2 1),9\nPOINT M (2 1 3),\n\"LINESTRING (0 0,1 1)\",\n")
        .gives(&["2: 1 2 3 height=9", "3: 1 2 9", "4: 1 2 0", "5! LINESTRING"]);
}

#[test]
fn the_mapping_is_described() {
    let file = csv("a,lat,Long,b\nx,1,2,y\n").mapping(|it| it.drop = vec!["b".to_owned()]);
    let expected = ["fields: lat -> latitude, Long -> longitude", "properties: a", "left out: b"];
    assert_eq!(describe(&file.read().unwrap().1.columns), expected);
}

#[test]
fn two_candidates_for_a_field_must_agree() {
    csv("lat,latitude,lon\n1,1,2\n1,3,2\n")
        .gives(&["2: 1 2 0", "3! both lat and latitude give the latitude"])
        .column("latitude", "latitude")
        .gives(&["2: 1 2 0 lat=1", "3: 3 2 0 lat=1"]);
    ndjson("{\"lat\":1,\"lon\":2,\"height\":3}\n{\"lat\":1,\"lon\":2,\"ele\":3}")
        .says("both height and ele");
}

#[test]
fn feet_are_never_taken_for_meters() {
    let in_feet = |it: &mut Mapping| it.height_unit = Some(HeightUnit::Ft);
    let text = "lat,lon,elevation_ft\n1,2,1000\n";
    csv(text).gives(&["2: 1 2 0 elevation_ft=1000"]).says("--height-unit ft");
    csv(text).mapping(in_feet).gives(&["2: 1 2 304.8"]);
    csv(text).column("height_m", "elevation_ft").fails_with(&["feet", "--height-unit ft"]);
    csv("lat,lon,ele\n1,2,1000 ft\n1,2,5 m\n")
        .gives(&["2! --height-unit ft", "3: 1 2 5"])
        .mapping(in_feet)
        .gives(&["2: 1 2 304.8", "3: 1 2 5"]);
}

#[test]
fn swapped_and_projected_coordinates_are_named() {
    let is_swapped = |file: crate::File| file.read().unwrap().1.is_swapped;
    let swap = |it: &mut Mapping| it.swaps_lat_lon = true;
    let text = "lat,lon\n139,35\n8,47\n";
    assert!(is_swapped(csv(text).gives(&["2! give --swap-lat-lon", "3: 8 47 0"])));
    assert!(!is_swapped(csv(text).mapping(swap).gives(&["2: 35 139 0", "3: 47 8 0"])));
    assert!(is_swapped(csv("lat,lon\n35,139\n").mapping(swap).gives(&["2! leave out --swap"])));
    // As many rows are on Earth only as they are written.
    assert!(!is_swapped(csv(format!("{text}35,139\n"))));
    csv("X,Y\n2683000,1248000\n").gives(&["2! projected"]);
}

#[test]
fn the_position_zero_is_a_bad_row_unless_the_flags_ask_for_it() {
    csv("lat,lon\n0,0\n0,1\n")
        .gives(&["2! both 0", "3: 0 1 0"])
        .column("latitude", "lat")
        .gives(&["2! name both with --column", "3: 0 1 0"])
        .column("longitude", "lon")
        .gives(&["2: 0 0 0", "3: 0 1 0"])
        .says("both 0");
    ndjson(r#"{"type":"Point","coordinates":[0,0]}"#)
        .gives(&["1! --keep-placeholders"])
        .mapping(|it| it.keeps_placeholders = true)
        .gives(&["1: 0 0 0"]);
}

#[test]
fn an_export_and_the_flags_of_a_command_have_no_placeholders() {
    let own = r#""id":"00000001-02c9-80f0-9d2f-19ae3a70c76f","etag":"1-2","revision":2"#;
    ndjson(format!(r#"{{{own},"latitude":0,"longitude":0,"height_m":-9999,"creator":"\\N"}}"#))
        .gives(&[r"1: 0 0 -9999 by:\N"]);
    let flags =
        [("lat", json!(0)), ("lon", json!(0)), ("height", json!(-9999)), ("creator", json!(r"\N"))];
    let anchor = Mapping::default().anchor(flags.into_iter());
    assert_eq!(crate::render(anchorhold_files::Row { line: 1, anchor }), r"1: 0 0 -9999 by:\N");
}

#[test]
fn longitudes_up_to_360_need_the_flag_that_the_error_names() {
    csv("lat,lon\n-18,178.5\n-18,180\n-18,181.25\n1,360\n1,200 W\n1,361\n")
        .gives(&[
            "2: -18 178.5 0",
            "3: -18 180 0",
            "4! --wrap-longitudes",
            "5! --wrap-longitudes",
            "6! --wrap-longitudes",
            "7! outside",
        ])
        .mapping(|it| it.wraps_longitudes = true)
        .gives(&[
            "2: -18 178.5 0",
            "3: -18 180 0",
            "4: -18 -178.75 0",
            "5: 1 0 0",
            "6: 1 160 0",
            "7! outside",
        ]);
}

#[test]
fn too_many_properties_are_chosen_from() {
    let names: Vec<String> = (0..70).map(|number| format!("name_{number}")).collect();
    let text = format!("lat,lon,a,{}\n1,2,x{}\n", names.join(","), ",y".repeat(70));
    csv(&text).gives(&["2! 71 properties, at most 64 allowed; choose some with --keep"]);
    csv(&text).mapping(|it| it.drop = vec!["NAME_*".to_owned()]).gives(&["2: 1 2 0 a=x"]);
    csv(&text).mapping(|it| it.keep = vec!["name_7".to_owned()]).gives(&["2: 1 2 0 name_7=y"]);
    csv(&text).mapping(|it| it.keep = vec!["b".to_owned()]).fails_with(&["--keep b"]);
}

#[test]
fn what_is_read_as_missing_is_said_and_a_time_needs_an_offset() {
    csv("lat,lon,ele,expire_time\n1,2,NA,2030-01-01 12:00:00\n1,2,3,\n")
        .gives(&["2! --time-zone", "3: 1 2 3"])
        .mapping(|it| it.utc_offset_s = Some(0))
        .gives(&["2: 1 2 0 2030-01-01T12:00:00Z", "3: 1 2 3"])
        .says("such as NA");
    csv("lat,lon,expire_time\n1,2,2030-01-02\n1,2,2030-01-01 12:00:00-05\n")
        .gives(&["2! --time-zone", "3: 1 2 0 2030-01-01T17:00:00Z"])
        .mapping(|it| it.utc_offset_s = Some(9 * 3_600))
        .gives(&["2: 1 2 0 2030-01-01T15:00:00Z", "3: 1 2 0 2030-01-01T17:00:00Z"]);
    csv("lat,lon,expire_time\n1,2,01/02/2030\n").gives(&["2! is not a time such as"]);
}

#[test]
fn every_kind_of_bad_field_is_named() {
    let long = "x".repeat(5_000);
    let tags: Vec<String> = (0..40).map(|tag| format!("t{tag}")).collect();
    let cases = [
        (json!({"lat": null}), "latitude is missing"),
        (json!({"lat": null, "lon": null}), "there is no position"),
        (json!({"lat": "NaN"}), "lat \"NaN\" is not a number"),
        (json!({"lat": 91}), "lat 91 is outside [-90, 90]"),
        (json!({"lon": "1e3"}), "lon 1000 is outside [-180, 180]"),
        (json!({"height": -20000}), "height -20000 is outside [-11000, 100000]"),
        (json!({"orientation": "up"}), "orientation \"up\" is not a quaternion [x, y, z, w]"),
        (json!({"orientation": "[0,0,0,2]"}), "has the norm 2.0000, not 1"),
        (json!({"expire_time": "tomorrow"}), "is not a time such as 2027-01-31T12:00:00Z"),
        (json!({"quality": 2}), "quality 2 is outside [0, 1]"),
        (json!({"properties": "{"}), "properties is not a JSON object"),
        (json!({"space": 1, "x_m": 1}), "or a local position, not both"),
        (
            json!({"lat": null, "lon": null, "space": 1.5, "x_m": 1, "y_m": 1, "z_m": 1}),
            "whole space",
        ),
        (json!({"note": long}), "properties of 5004 bytes, at most 4096 allowed"),
        (json!({&long: "x"}), "is not 1 to 128 bytes long"),
        (json!({"creator": long}), "creator is longer than 128 bytes"),
        (json!({"tags": tags}), "40 tags, at most 32 allowed"),
        (json!({"tags": long}), "is longer than 64 bytes"),
    ];
    for (fields, words) in cases {
        let mut row = json!({"lat": 1, "lon": 1}).as_object().unwrap().clone();
        row.extend(fields.as_object().unwrap().clone());
        let named = row.iter().map(|(name, value)| (name.as_str(), value.clone()));
        let problem = Mapping::default().anchor(named).unwrap_err();
        assert!(problem.contains(words) && problem.len() < 150, "{problem}");
    }
}

#[test]
fn the_digest_is_that_of_release_c85054f_until_a_later_option_is_set() {
    let text = "Y,lon\n1,2\n";
    let file = |bytes: &[u8]| {
        csv(bytes).column("latitude", "Y").mapping(|it| {
            it.properties.insert("a".to_owned(), "b".to_owned());
            it.tags.push("t".to_owned());
        })
    };
    let released = r#"Csv Mapping { renames: {"Y": "latitude"}, properties: {"a": "b"}, tags: ["t"], keeps_ids: false }"#;
    let expected: [u8; 32] = Sha256::digest(format!("{text}{released}")).into();
    let digest = |file: crate::File| file.read().unwrap().1.digest;
    assert_eq!(digest(file(text.as_bytes())), expected);
    assert_eq!(digest(file(&gzip(text.as_bytes()))), expected);
    assert_ne!(digest(file(text.as_bytes()).mapping(|it| it.swaps_lat_lon = true)), expected);
    assert_ne!(digest(file(b"Y,lon\n1,3\n")), expected);
}

#[test]
fn a_value_under_audience_is_one_or_its_row_is_bad() {
    csv("lat,lon,height,audience\n1,2,3,creator;group:a\n1,2,3,\n1,2,3,adults\n").gives(&[
        "2: 1 2 3 for:creator+group:a",
        "3: 1 2 3",
        "4! audience",
    ]);
    csv("lat,lon,height,audience\n1,2,3,private\n")
        .gives(&["2! --column audience="])
        .column("audience", "")
        .gives(&["2: 1 2 3 audience=private"]);
    let with = |cell: &str| {
        csv(format!("lat,lon,height,Audience \n1,2,3,\"{}\"\n", cell.replace('"', "\"\"")))
    };
    for mistyped in [
        "Creator",
        "Group:kin",
        "group kin",
        "group: day",
        "group:day group:night",
        "group:day\ngroup:night",
        "creator only",
        "staff, group:kin",
        "['creator' group:kin]",
        r#"["group:day, group:night"]"#,
    ] {
        with(mistyped).gives(&["2! audience"]);
    }
    for list in [
        "creator, group:a b",
        "['creator' 'group:a b']",
        "['creator', 'group:a b']",
        r#"{creator,"group:a b"}"#,
        "group:a b,creator,",
    ] {
        with(list).gives(&["2: 1 2 3 for:creator+group:a b"]);
    }
    with("group:cn=a,ou=b, group:night").gives(&["2: 1 2 3 for:group:cn=a,ou=b+group:night"]);
}
