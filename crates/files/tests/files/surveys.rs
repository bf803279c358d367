//! The heights and orientations that survey receivers and AR apps export.

use anchorhold_files::HeightUnit;

use crate::{csv, ndjson};

/// The notice's words. A name with spaces is quoted.
fn stays(name: &str) -> String {
    let quote = if name.contains(' ') { "\"" } else { "" };
    format!("{quote}{name}{quote} stays a property")
}

#[test]
fn a_height_above_the_ellipsoid_wins_over_the_others() {
    let names = "Ellipsoidal height,Ellipsoid Height (m),HAE,hae_m,Ellip. Ht,h_ell,ellipsoidAltitude,\
                 Height above WGS84 ellipsoid,Altitude (HAE),Ellipsoidische Höhe,NAD83(2011) Ellipsoid Ht";
    for name in names.split(',') {
        for other in ["Elevation", "altitude", "Height", "Height (m)"] {
            csv(format!("{other},lat,lon,{name}\n372,1,2,422\n"))
                .gives(&[&format!("2: 1 2 422 {other}=372")])
                .says(&stays(other));
        }
    }
    csv("X,Y,Z,HAE\n2,1,372,422\n").gives(&["2: 1 2 422 Z=372"]);
    csv("lat,lon,height_m,HAE\n1,2,3,4\n").gives(&["2: 1 2 3 HAE=4"]);
    for name in ["Ellipsoid", "Ellipsoid height RMS", "Base ellipsoidal height", "well_height"] {
        csv(format!("lat,lon,ele,{name}\n1,2,3,4\n"))
            .gives(&[&format!("2: 1 2 3 {name}=4")])
            .says_nothing();
    }
}

#[test]
fn flags_for_the_other_height_keep_their_meaning() {
    let both = || csv("lat,lon,ele,HAE\n1,2,372,422\n");
    both().mapping(|it| it.geoid_height_m = Some(49.0)).gives(&["2: 1 2 421 HAE=422"]);
    both().column("height_m", "ele").gives(&["2: 1 2 372 HAE=422"]).says_nothing();
    csv("lat,lon,HAE\n1,2,3\n").mapping(|it| it.geoid_height_m = Some(49.0)).says("already");
    let in_feet = |text| csv(text).mapping(|it| it.height_unit = Some(HeightUnit::Ft));
    in_feet("lat,lon,ele_ft,HAE\n1,2,1250,9\n").gives(&["2: 1 2 381 HAE=9"]);
    in_feet("lat,lon,ele_ft,HAE_ft\n1,2,9,1250\n").gives(&["2: 1 2 381 ele_ft=9"]);
}

#[test]
fn a_height_above_the_ellipsoid_that_is_not_used_is_named() {
    csv("lat,lon,ele,HAE_ft\n1,2,3,4\n").says("--column height_m=HAE_ft --height-unit ft");
    csv("lat,lon,ele,Ellipsoid Ht (US ft)\n1,2,3,4\n").says(&stays("Ellipsoid Ht (US ft)"));
    csv("wkt,HAE\nPOINT Z (2 1 3),4\n").says("--column height_m=HAE");
    let feature = |point: &str| {
        let geometry = format!(r#"{{"type":"Point","coordinates":[{point}]}}"#);
        ndjson(format!(r#"{{"type":"Feature","geometry":{geometry},"properties":{{"HAE":4}}}}"#))
    };
    feature("2,1").gives(&["1: 1 2 4"]);
    feature("2,1,3").gives(&["1: 1 2 3 HAE=4"]).says("--column height_m=HAE");
}

const TURNED: &str = "2: 1 2 3 [0.0, 0.0, 0.6, 0.8]";

fn row(names: &str, values: &str) -> crate::File {
    csv(format!("lat,lon,ele,{names}\n1,2,3,{values}\n"))
}

#[test]
fn four_columns_of_a_quaternion_are_the_orientation() {
    for form in ["q#", "Q_#", "Quat #", "quaternion.#", "pose.geo.orientation.#", "#_quat"] {
        let names = ["w", "x", "y", "z"].map(|axis| form.replace('#', axis)).join(",");
        row(&names, "0.8,0,0,0.6").gives(&[TURNED]).says_nothing();
    }
    row("orientation/0,orientation/1,orientation/2,orientation/3", ",,0.6,0.8").gives(&[TURNED]);
    row("rotX,rotY,rotZ,rotW", "0,0,0.6,0.8").gives(&[TURNED]).says("other axes");
    csv("lat;lon;ele;qx;qy;qz;qw\n1;2;3;0;0;0,600;0,800\n").gives(&[TURNED]);
    ndjson("\n{\"lat\":1,\"lon\":2,\"ele\":3,\"qx\":0,\"qy\":0,\"qz\":6e-1,\"qw\":0.8}")
        .gives(&[TURNED]);
    let parts = |values| row("qx,qy,qz,qw", values);
    parts("0,0,0,0").gives(&["2: 1 2 3"]);
    parts(",,NA,").gives(&["2: 1 2 3"]);
    parts("0,0,0.6,").gives(&["2! qx, qy, qz, qw has the norm 0.6000"]);
    parts("0,0,up,1").gives(&["2! qz \"up\" is not a number"]);
    parts("1,2,3,4")
        .column("orientation", "")
        .gives(&["2: 1 2 3 qw=4 qx=1 qy=2 qz=3"])
        .says_nothing();
}

#[test]
fn a_rotation_that_is_not_used_is_named() {
    for name in ["heading", "Azimuth (deg)", "yaw_rad", "trueBearing", "EunRotation.x", "qw"] {
        row(name, "90").gives(&[&format!("2: 1 2 3 {name}=90")]).says(&stays(name));
    }
    row("q0,q1,q2,q3", "1,0,0,0").says("q0, q1, q2, q3 stay properties");
    row("eus_qx,eus_qy,eus_qz,eus_qw", "0,0,0,1").says("eus_qw stay properties");
    row("qx,qy,qz,qw,rotx,roty,rotz,rotw", "0,0,0,1,1,0,0,0").says("stay properties");
    ndjson(r#"{"Latitude":1,"Longitude":2,"Heading":0,"EunRotation":{"x":0,"y":1,"z":0,"w":0}}"#)
        .says("Heading, EunRotation stay properties");
    row("heading,q1,q2,q3,q4", "Chapter 1,1,2,3,4").says_nothing();
    row("heading,qx,qy,qz,qw", "90,0,0,0,1").says_nothing();
}

#[test]
fn a_column_with_the_hemisphere_gives_the_sign() {
    for names in [
        "N/S,E/W",
        "GPSLatitudeRef,GPSLongitudeRef",
        "lat_dir,long_dir",
        "N/S Indicator,E/W Indicator",
        "Lat Hemisphere (N/S),Hemisphere of longitude",
        "North or South,lonEW",
    ] {
        for (values, degrees) in [
            ("S,W", "-1 -2"),
            ("south,West", "-1 -2"),
            ("South latitude,Oeste", "-1 -2"),
            ("N,e", "1 2"),
        ] {
            let cells = names.split(',').zip(values.split(','));
            let mut kept = Vec::from_iter(cells.map(|(name, value)| format!("{name}={value}")));
            kept.sort();
            let expected = format!("2: {degrees} 3 {}", kept.join(" "));
            row(names, values).gives(&[&expected]).says_nothing();
        }
    }
    row("Hemisphere", "Southern").gives(&["2: -1 2 3 Hemisphere=Southern"]);
    row("Hemisphere", "NW").gives(&["2: 1 -2 3 Hemisphere=NW"]);
    csv("lat,dir1,lon,dir2\n1°30',S,2,W\n").gives(&["2: -1.5 -2 0 dir1=S dir2=W"]);
    ndjson(r#"{"GPSLatitude":1,"GPSLatitudeRef":"S","GPSLongitude":2}"#)
        .gives(&["1: -1 2 0 GPSLatitudeRef=S"]);
    csv("a,a_ref,lon\n1,S,2\n").column("latitude", "a").gives(&["2: -1 2 0 a_ref=S"]);
    row("N/S,E/W", "S,E").mapping(|it| it.swaps_lat_lon = true).gives(&["2: -2 1 3 E/W=E N/S=S"]);
    row("N/S,a", " S,b").mapping(|it| it.keep = vec!["a".into()]).gives(&["2: -1 2 3 a=b"]);
}

#[test]
fn a_hemisphere_keeps_a_sign_that_agrees_and_refuses_one_that_does_not() {
    csv("lat,NS,lon,EW\n-1,S,2 W,W\n0,S,2,E\n-1,N,2,E\n1 N,S,2,E\n1,W,2,S\n1,N,2,O\n").gives(&[
        "2: -1 -2 0 EW=W NS=S",
        "3: 0 2 0 EW=E NS=S",
        "4! contradicts the latitude -1",
        "5! contradicts the latitude 1",
        "6! of the other coordinate",
        "7! write E or W",
    ]);
    row("NS,lat_ref", "N,S").gives(&["2! contradicts"]);
}

#[test]
fn unsigned_degrees_without_their_hemisphere_are_a_bad_row() {
    csv("lat,NS,lon,EW\n33,,70,\n1,S,2,W\n-1,,2 W,\n").gives(&[
        "2! NS names no hemisphere",
        "3: -1 -2 0 EW=W NS=S",
        "4: -1 -2 0",
    ]);
    row("NS,EW", ",W").gives(&["2! NS names no hemisphere"]);
    row("NS", "Sth").gives(&["2! --drop NS"]);
    row("lat_sign", "-1").gives(&["2! --drop lat_sign"]);
    row("Hemisphere", "S\n1,2,3,").gives(&["2: -1 2 3 Hemisphere=S", "3! no hemisphere"]);
    ndjson("{\"lat\":1,\"lon\":2}\n{\"lat\":1,\"lat_ref\":\"S\",\"lon\":2}")
        .gives(&["1! lat_ref names no hemisphere", "2: -1 2 0 lat_ref=S"]);
}

#[test]
fn other_directions_and_references_give_no_sign() {
    for name in ["direction", "wind_dir", "ref", "GPSDestLatitudeRef"] {
        row(name, "S").gives(&[&format!("2: 1 2 3 {name}=S")]);
    }
    row("S/N", "4711").gives(&["2: 1 2 3 S/N=4711"]).says_nothing();
    row("lat_ref", "WGS84").gives(&["2: 1 2 3 lat_ref=WGS84"]);
    row("NS,EW", ",").gives(&["2: 1 2 3"]);
    row("NS", "S").mapping(|it| it.drop = vec!["NS".into()]).gives(&["2: 1 2 3"]);
}

#[test]
fn quaternions_that_tilt_most_anchors_on_earth_may_have_other_axes() {
    let parts = |rows: &[&str]| row("qx,qy,qz,qw", &rows.join("\n1,2,3,"));
    // A heading in ARCore's axes, the same after the manual's conversion, and one about z.
    let (tilted, y_up, z_up) = ("0,0.6,0,0.8", "0.5657,0.4243,0.4243,0.5657", "0,0,0.6,0.8");
    parts(&[tilted, "0,0.96,0,-0.28", z_up]).says("points up in 2 rows");
    parts(&[tilted, y_up, z_up]).says_nothing();
    row("quaternion", "\"[0,0.6,0,0.8]\"").says("other axes");
    csv(format!("space,x_m,y_m,z_m,qx,qy,qz,qw\n7,1,2,3,{tilted}\n")).says_nothing();
}
