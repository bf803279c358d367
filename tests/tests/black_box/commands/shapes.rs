//! `--inside` and `--along`.

use serde_json::json;

use super::*;

const PLACES: &str = "alias,lat,lon,height_m\nyard,1,1,0\nroof,1,1,30\nfence,0,2,0\npond,2.5,2.5,0\n\
                      fiji,-17,-179,0\nfar,50,8,0\n";

fn aliases(anchors: &Value) -> String {
    let mut aliases = Vec::from_iter(list(anchors).iter().map(|it| text(&it["alias"])));
    aliases.sort_unstable();
    aliases.join(" ")
}

/// Returns the file's path.
fn save(directory: &Path, name: &str, content: impl ToString) -> String {
    std::fs::write(directory.join(name), content.to_string()).unwrap();
    directory.join(name).display().to_string()
}

fn feature(kind: &str, coordinates: &Value) -> Value {
    json!({"type": "Feature", "properties": {}, "geometry": {"type": kind, "coordinates": coordinates}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_geojson_file_selects_what_is_listed_counted_located_exported_and_removed() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let directory = directory.path();
    shell.json(&["import", &save(directory, "places.csv", PLACES), "--column=alias=alias"]);
    let site = json!([[[0, 0], [4, 0], [4, 4], [0, 4], [0, 0]], [[2, 2], [3, 2], [3, 3], [2, 3]]]);
    let island = json!([[[179, -18], [182, -18], [182, -16], [179, -16], [179, -18]]]);
    let features = [feature("Polygon", &site), feature("Polygon", &island)];
    let sites = json!({"type": "FeatureCollection", "features": features});
    let sites =
        format!("--inside={}", save(directory, "sites.geojson", format!("\u{feff}{sites}")));
    let route = feature("LineString", &json!([[0, 0], [3, 3]]));
    let route = format!("--along={}", save(directory, "route.geojson", route));

    assert_eq!(aliases(&shell.json(&["anchor", "list", &sites])), "fence fiji roof yard");
    assert_eq!(aliases(&shell.json(&["anchor", "list", &sites, "--heights=10,"])), "roof");
    assert_eq!(shell.json(&["anchor", "count", &sites, "--space=1"])["anchors"], 0);
    assert_eq!(shell.json(&["anchor", "count", &route, "--radius-m=500"])["anchors"], 3);
    let located = shell.json(&["locate", &route, "--radius-m=500"]);
    assert_eq!(aliases(&located["anchors"]), "pond roof yard");
    let export = directory.join("export.csv").display().to_string();
    shell.json(&["export", &export, &sites]);
    assert_eq!(std::fs::read_to_string(export).unwrap().lines().count(), 5);
    assert_eq!(shell.json(&["anchor", "rm", "--yes", &sites])["anchors_removed"], 4);
    assert_eq!(aliases(&shell.json(&["anchor", "list"])), "far pond");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_no_shape_is_refused_and_removes_nothing() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    shell.json(&["anchor", "create", "--lat=1", "--lon=1"]);
    let polygon = |ring: Value| feature("Polygon", &json!([ring]));
    let long = Vec::from_iter((0..10_001).map(|at| [f64::from(at) / 1e3, f64::from(at % 2)]));
    for (content, words) in [
        (
            polygon(json!([[0, 0], [2, 2], [2, 0], [0, 2]])),
            "the edge from vertex 0 [0.0, 0.0] meets",
        ),
        (polygon(json!([[170, 0], [-170, 0], [-170, 9]])), "could go either way"),
        (polygon(json!([[2_683_000, 1_248_000], [0, 0], [0, 1]])), "must be a longitude"),
        (polygon(json!(long)), "10001 vertices, at most 10000"),
        (feature("LineString", &json!([[0, 0], [2, 2]])), "use --along"),
        (json!({"type": "FeatureCollection", "features": []}), "it has no Polygon"),
        (json!(" ".repeat(8 << 20)), "larger than 8 MiB"),
    ] {
        let file = save(directory.path(), "shape.geojson", content);
        shell.fails(&["anchor", "rm", "--yes", "--inside", &file], USAGE, words);
    }
    for (flags, words) in [
        ("--inside=missing.geojson", "cannot use --inside missing.geojson"),
        ("--along=route.geojson", "--radius-m"),
        ("--inside=site.geojson --radius-m=5", "cannot be used with"),
        ("--inside=site.geojson --within=0,0,1,1", "cannot be used with"),
        ("--along=route.geojson --near=1,1 --radius-m=5", "cannot be used with"),
    ] {
        for command in ["anchor rm --yes", "locate"] {
            let line = Vec::from_iter(command.split(' ').chain(flags.split(' ')));
            shell.fails(&line, USAGE, words);
        }
    }
    assert_eq!(shell.json(&["anchor", "count"])["anchors"], 1);
}
