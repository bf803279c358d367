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
    csv("lat,lon\n139,35\n8,47\n")
        .gives(&["2! --swap-lat-lon", "3: 8 47 0"])
        .says("the other rows are too")
        .mapping(|it| it.swaps_lat_lon = true)
        .gives(&["2: 35 139 0", "3: 47 8 0"]);
    csv("X,Y\n2683000,1248000\n").gives(&["2! projected"]);
    csv("lat,lon\n0,0\n").says("both 0");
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
fn what_is_read_as_missing_or_as_utc_is_said() {
    csv("lat,lon,ele,expire_time\n1,2,NA,2030-01-01 12:00:00\n1,2,3,\n")
        .gives(&["2: 1 2 0 2030-01-01T12:00:00Z", "3: 1 2 3"])
        .says("such as NA")
        .says("read as UTC");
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
fn an_audience_is_a_field_if_a_value_is_one() {
    csv("lat,lon,height,audience\n1,2,3,creator;group:a\n1,2,3,\n1,2,3,adults\n").gives(&[
        "2: 1 2 3 for:creator+group:a",
        "3: 1 2 3",
        "4! audience",
    ]);
    csv("lat,lon,height,audience\n1,2,3,adults\n")
        .gives(&["2: 1 2 3 audience=adults"])
        .says("these anchors are public");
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
