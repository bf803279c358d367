//! What `import` and `export` refuse unless a flag asks for it.

use anchorhold_tests::wait::until;

use super::*;

/// The first has a depth.
const QUAKES: &str = r#"{"type":"FeatureCollection","features":[
{"type":"Feature","geometry":{"type":"Point","coordinates":[2,1,35]},"properties":{"magType":"mb"}},
{"type":"Feature","geometry":{"type":"Point","coordinates":[2,1]},"properties":{"magType":"mb"}}]}"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_doubtful_row_is_refused_until_the_flag_that_the_error_names_is_given() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let expiring = "lat,lon,expire_time\n1,2,2099-01-01 12:00:00\n";
    for (text, flag, value, key, expected) in [
        ("lat,lon,audience\n1,2,private\n", "--column audience=", "", "audience", Value::Null),
        ("lat,lon\n0,0\n", "--keep-placeholders", "", "latitude", json!(0.0)),
        ("lat,lon,ele\n1,2,-9999\n", "--no-data-height=-9999", "", "height_m", json!(0.0)),
        (QUAKES, "--column height_m=", "", "height_m", json!(0.0)),
        ("lat,lon\n1,181.5\n", "--wrap-longitudes", "", "longitude", json!(-178.5)),
        ("lat,lon\n8,47\n139,35\n", "--swap-lat-lon", "", "latitude", json!(47.0)),
        (expiring, "--time-zone", " UTC", "expire_time", json!("2099-01-01T12:00:00Z")),
        (expiring, "--time-zone", " -05:30", "expire_time", json!("2099-01-01T17:30:00Z")),
    ] {
        assert!(shell.run("import -", text.as_bytes(), 2).1.contains(flag), "{text}");
        let read = shell.json(&format!("import - --dry-run {flag}{value}"), text.as_bytes());
        assert_eq!(read["first_anchors"][0][key], expected, "{text}");
    }
    let (_, words) = shell.run("import - --skip-bad", b"lat,lon\n8,47\n139,35\n", 2);
    assert!(words.contains("seem swapped"), "{words}");
    assert!(words.contains("mend or delete these rows; only if all rows are swapped"), "{words}");
    assert!(shell.run("import - --time-zone Asia/Tokyo", b"", 2).1.contains("+09:00"));
    assert_eq!(shell.anchors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_comes_back_with_its_maps_and_is_doubled_only_on_request() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let directory = shell.directory.path().to_owned();
    shell.json("export empty.csv", b"");
    assert!(!directory.join("empty.csv.maps").exists());
    let created =
        shell.json("anchor create --lat=0 --lon=0 --height=-9999 --property magType=mb", b"");
    let id = created["id"].as_str().unwrap();
    fs::write(directory.join("map"), [7; 1_000]).unwrap();
    shell.json(&format!("anchor map put {id} map --format=orb/1"), b"");
    let anchors = shell.anchors();
    for file in ["all.csv", "all.ndjson.gz", "all.geojson"] {
        assert_eq!(shell.json(&format!("export {file}"), b"")["feature_maps"], 1);
        shell.run(&format!("anchor rm {id}"), b"", 0);
        for flags in ["", " --dry-run", " --skip-bad"] {
            let (_, words) = shell.run(&format!("import {file}{flags}"), b"", 2);
            assert!(["--keep-ids", "--update", "--copy"].iter().all(|it| words.contains(it)));
        }
        shell.json(&format!("import {file} --keep-ids"), b"");
        assert_eq!(shell.anchors(), anchors);
    }

    let (rows, words) = shell.run("export", b"", 2);
    assert!(words.contains("--no-feature-maps") && without_ids(&rows) == anchors, "{words}");
    assert!(shell.run("import - --copy", rows.as_bytes(), 2).1.contains("--feature-maps DIR"));
    assert_eq!(shell.json("export bare.csv --no-feature-maps", b"")["feature_maps_left_out"], 1);
    assert!(shell.run("import bare.csv --copy", b"", 2).1.contains("bare.csv.maps"));
    shell.json("import all.csv --copy", b"");
    assert_eq!(shell.anchors(), [&anchors[..], &anchors[..]].concat());

    let other = Shell::new(&cluster, shell.directory).await;
    other.json("import all.geojson", b"");
    assert_eq!(other.anchors(), anchors);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_updated_row_gets_its_map_although_another_row_of_its_batch_fails() {
    let cluster = shared().await;
    let mut shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    shell.json("import - --column alias=alias", b"alias,lat,lon\ndoor,1,2\nsign,1,2\n");
    let change = |number: u8| {
        fs::write(shell.directory.path().join("map"), [number; 1_000]).unwrap();
        shell.json("anchor map put alias:door map --format=orb/1", b"");
        shell.json(
            &format!("anchor update alias:sign --expire-time 209{number}-01-01T00:00:00Z"),
            b"",
        );
        shell.json(&format!("anchor update alias:door --tag take-{number}"), b"")
    };
    let exported = change(1);
    shell.json("export all.ndjson", b"");
    assert_ne!(change(2)["feature_map"], exported["feature_map"]);

    // A contributor may not bring the sign's expiry forward.
    let token = shell.json("token create ann --role contributor --search --maps", b"");
    shell.api_key = token["token"].as_str().unwrap().to_owned();
    let refused = shell.command("import all.ndjson --update --overwrite").output().unwrap();
    let words = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && words.contains("needs the role owner"), "{words}");
    let door = shell.run("anchor get alias:door", b"", 0).0;
    let hash = exported["feature_map"]["sha256"].as_str().unwrap();
    assert!(door.contains("take-1") && door.contains(hash), "{door}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_another_cluster_needs_no_flag_although_the_account_has_its_number() {
    let cluster = shared().await;
    let mut shells = Vec::new();
    for creator in ["ann", "bob"] {
        let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
        shell.json("import -", format!("lat,lon,creator\n1,2,{creator}\n3,4,cat\n").as_bytes());
        let rows = shell.run("export", b"", 0).0;
        shells.push((shell, rows));
    }
    let [(_, theirs), (shell, own)] = &shells[..] else { unreachable!() };
    // What an account with this one's number exports in another cluster.
    let number = |rows: &str| format!("\"{}-", &rows.split_once("\"id\":\"").unwrap().1[..8]);
    let foreign = theirs.replace(&number(theirs), &number(own));
    assert_ne!(&foreign, theirs);
    shell.json("import -", foreign.as_bytes());
    assert_eq!(shell.anchors().len(), 4);

    assert!(shell.run("import -", own.as_bytes(), 2).1.contains("has some of its anchors"));
    shell.run("subject erase bob --yes", b"", 0);
    let erased = own.lines().find(|row| row.contains("\"bob\"")).unwrap();
    assert!(shell.run("import -", erased.as_bytes(), 2).1.contains("has erased"));
    assert_eq!(shell.anchors().len(), 3);

    let account = cluster.account(2).await.unwrap();
    let (directory, endpoints) = (tempfile::tempdir().unwrap(), shell.endpoints.clone());
    let new = Shell { directory, endpoints, api_key: account.key };
    let foreign = theirs.replace(&number(theirs), &format!("\"{:08x}-", account.number));
    new.json("import -", foreign.as_bytes());
    assert_eq!(new.anchors(), without_ids(theirs));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_waits_until_the_last_one_has_pruned_its_maps() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let directory = shell.directory.path();
    shell.json("import - --column alias=no", b"no,lat,lon\nann,1,2\n");
    fs::write(directory.join("map"), [7; 1_000]).unwrap();
    shell.json("anchor map put alias:ann map --format=orb/1", b"");
    shell.json("export a.csv", b"");
    let maps = directory.join("a.csv.maps");
    let map = fs::read_dir(&maps).unwrap().next().unwrap().unwrap().path();

    // The test is an export that has renamed its file, and whose rows do not name the map.
    let lock = fs::File::open(&maps).unwrap();
    lock.lock().unwrap();
    fs::remove_file(directory.join("a.csv")).unwrap();
    let next = shell.command("export a.csv").spawn().unwrap();
    let has_begun = || ["a.csv.part", "a.csv"].iter().any(|name| directory.join(name).exists());
    until("the export begins", || async { has_begun().then_some(()).ok_or("no file") }).await;
    // Long enough for an export that does not wait.
    shell.json("export b.csv", b"");
    fs::remove_file(&map).unwrap();
    lock.unlock().unwrap();
    assert!(next.wait_with_output().unwrap().status.success());
    assert!(map.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_anchor_stays_deleted_and_its_map_leaves_the_next_export() {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let directory = shell.directory.path().to_owned();
    shell.json("import - --column alias=no", b"no,lat,lon\nann,1,2\n");
    fs::write(directory.join("map"), [7; 1_000]).unwrap();
    shell.json("anchor map put alias:ann map --format=orb/1", b"");
    let count = |name: &str| fs::read_dir(directory.join(name)).unwrap().count();
    for line in ["old.csv", "a.csv", "b.csv", "c.csv --feature-maps c.csv.maps"] {
        shell.json(&format!("export {line}"), b"");
    }
    let maps = directory.join("a.csv.maps");
    assert_eq!(fs::metadata(&maps).unwrap().permissions().mode() & 0o777, 0o700);
    fs::write(maps.join(format!("{}.1-0.part", "a".repeat(64))), "half").unwrap();
    fs::write(maps.join("notes"), "mine").unwrap();
    shell.json("export a.csv", b"");
    assert_eq!(count("a.csv.maps"), 2);

    shell.run("anchor rm alias:ann", b"", 0);
    for line in ["a.csv", "b.csv --no-feature-maps", "c.csv --feature-maps c.csv.maps"] {
        shell.json(&format!("export {line}"), b"");
    }
    assert_eq!(["a.csv.maps", "b.csv.maps", "c.csv.maps"].map(count), [1, 0, 1]);
    assert!(maps.join("notes").exists());

    assert!(shell.run("import old.csv --update", b"", 5).1.contains("was deleted"));
    assert_eq!(shell.anchors(), [""; 0]);
    shell.json("import old.csv --update --overwrite", b"");
    assert_eq!(shell.anchors().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_an_earlier_release_read_differently_is_not_continued() {
    let cluster = shared().await;
    for (text, first, second) in [
        // That release stored the first row, so all others had another place in their batch.
        ("lat,lon\n0,0\n1,2\n", " --skip-bad", " --skip-bad"),
        ("lat,lon,ele\n1,2,3\n1,2,-9999\n", " --skip-bad", " --no-data-height=-9999"),
        ("lat,lon,expire_time\n1,2,\n1,2,2099-01-01\n", " --skip-bad", " --time-zone UTC"),
        (QUAKES, " --skip-bad", " --column height_m="),
        ("<gpx><wpt lat='1' lon='2'><ele>3</ele></wpt></gpx>", "", ""),
    ] {
        let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
        shell.json(&format!("import -{first}"), text.as_bytes());
        // As 0.8.0 leaves it if its batch was stored, and the answer was lost.
        let path = shell.progress_file();
        let progress = fs::read_to_string(&path).unwrap().replace("\"rules\":4", "\"rules\":3");
        fs::write(&path, &progress[..progress.find("done 0").unwrap()]).unwrap();
        let (_, words) = shell.run(&format!("import -{second}"), text.as_bytes(), 5);
        assert!(words.contains("an earlier release"), "{words}");
        assert_eq!(shell.anchors().len(), 1);
    }
}
