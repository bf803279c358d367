//! The part of the training load that a backend makes: queries and changes of notes with several
//! properties and tags, by commands in gRPC and by calls in JSON.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

/// Large responses, for the code that runs once for each anchor. The second watch has to list the
/// anchors again, because the update before it exceeds the history that the nodes keep.
pub(super) const COMMANDS: [&str; 13] = [
    "import notes.csv --column alias=alias --shards 5 --tag note --tag survey",
    "anchor list",
    "anchor list --within 41,-4,43,2 --property status=open",
    "anchor list --where properties.text:\"valve\"",
    "anchor list --inside area.geojson",
    "anchor list --along route.geojson --radius-m 20000",
    "anchor count --where properties.priority>1 --group-by properties.status",
    "export notes.ndjson",
    "export exported.csv",
    "export notes.geojson",
    "anchor watch --existing --catch-up --once --token-file token",
    "import changed.csv --column alias=alias --update",
    "anchor watch --existing --catch-up --once --token-file token",
];
const NOTES: u32 = 2_400;
/// BOLT moves only functions that ran 100 times, and much of a call's code runs once.
const JSON_ROUNDS: u32 = 110;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const WORDS: [&str; 7] = ["Valve", "door", "leaks", "north", "Café", "checked", "pump"];
/// A concave ring among the notes, as longitudes and latitudes.
const RING: [[f64; 2]; 6] =
    [[-3.0, 40.5], [1.0, 41.0], [-1.0, 42.0], [1.5, 43.5], [-3.5, 43.0], [-3.0, 40.5]];

/// Writes the files that [`COMMANDS`] read.
pub(super) fn write_files(directory: &Path) -> anyhow::Result<()> {
    fs::write(directory.join("notes.csv"), rows(0..NOTES, "open"))?;
    // Three quarters of these rows change a note, and the others create one.
    fs::write(directory.join("changed.csv"), rows(NOTES / 4..NOTES + NOTES / 4, "done"))?;
    let area = json!({"type": "Polygon", "coordinates": [RING]});
    fs::write(directory.join("area.geojson"), area.to_string())?;
    let route = json!({"type": "LineString", "coordinates": RING[..4]});
    Ok(fs::write(directory.join("route.geojson"), route.to_string())?)
}

fn rows(numbers: std::ops::Range<u32>, status: &str) -> String {
    let mut lines = vec!["alias,latitude,longitude,creator,status,priority,text".to_owned()];
    for number in numbers {
        let (latitude, longitude) = position(number);
        let words = WORDS.iter().cycle().skip(number as usize % WORDS.len()).take(5);
        let text = Vec::from_iter(words.copied()).join(" ");
        let (user, priority) = (number % 31, number % 5);
        lines.push(format!(
            "note-{number},{latitude},{longitude},user-{user},{status},{priority},{text}"
        ));
    }
    lines.join("\n")
}

/// A latitude and a longitude in a grid of 60 columns.
fn position(number: u32) -> (f64, f64) {
    (40.0 + f64::from(number / 60) / 10.0, -4.0 + f64::from(number % 60) / 10.0)
}

/// Makes many small calls in JSON, to each node in turn. They need the notes of [`COMMANDS`].
pub(super) fn call_in_json(addresses: &[&str], key: &str) -> anyhow::Result<()> {
    for (round, address) in (0..JSON_ROUNDS).zip(addresses.iter().cycle()) {
        for (method, request) in requests(round) {
            post(address, key, method, &request).with_context(|| format!("{method} {request}"))?;
        }
    }
    Ok(())
}

fn requests(round: u32) -> Vec<(&'static str, Value)> {
    let note = |number| {
        let (latitude, longitude) = position(number);
        let pose = json!({"geo": {"latitudeDeg": latitude, "longitudeDeg": longitude}});
        let properties = json!({"status": format!("round {round}"), "priority": "2"});
        json!({"alias": format!("note-{number}"), "pose": pose, "properties": properties})
    };
    let upsert = |number| json!({"anchor": note(number), "allowMissing": true});
    let id = format!("alias:note-{round}");
    let changed = json!({"id": id, "properties": {"status": "seen"}});
    let rectangle = json!({"southDeg": 41, "westDeg": -3, "northDeg": 42, "eastDeg": -2});
    let polygon = json!({"polygons": [{"rings": [{"coordinates": RING.as_flattened()}]}]});
    let filter = |expression: &str| json!({"expression": expression});
    let batch = Vec::from_iter((1..7).map(|step| upsert(round + step * NOTES / 4)));
    vec![
        ("ListAnchors", json!({"region": {"geoRectangle": rectangle}})),
        ("ListAnchors", json!({"region": {"polygon": polygon}, "pageSize": 40})),
        ("ListAnchors", json!({"filter": filter("properties.text:\"cafe\""), "pageSize": 30})),
        ("ListAnchors", json!({"filter": {"creator": "user-7", "tagsAll": ["note"]}})),
        ("ListAnchors", json!({"orderBy": "create_time desc", "pageSize": 15})),
        ("ListAnchors", json!({"orderBy": "update_time desc", "pageSize": 25})),
        ("CountAnchors", json!({"filter": filter("properties.priority > 2 AND tags:\"note\"")})),
        ("GetAnchor", json!({"id": id})),
        ("UpdateAnchor", json!({"anchor": changed, "updateMask": "properties.status"})),
        ("UpdateAnchor", upsert(round + NOTES / 8)),
        ("BatchUpdateAnchors", json!({"requests": batch})),
    ]
}

/// Calls a method of `AnchorService` without TLS, on a connection of its own.
fn post(address: &str, key: &str, method: &str, request: &Value) -> anyhow::Result<()> {
    let body = request.to_string();
    let message = format!(
        "POST /anchorhold.v1.AnchorService/{method} HTTP/1.1\r\nhost: {address}\r\n\
         authorization: Bearer {key}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let (mut stream, mut response) = (TcpStream::connect(address)?, Vec::new());
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(message.as_bytes())?;
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    // A batch reports its items' errors with status 200.
    ensure!(
        response.starts_with("HTTP/1.1 200 ") && !response.contains("\"error\":{"),
        "{response}"
    );
    Ok(())
}
