//! Defines the bytes of CSV, TSV and GeoJSON by the record's JSON tree, which the writer does not build.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Map, Value, json};

use super::{COLUMNS, ESCAPE, Writer, is_formula, is_plain};
use crate::names;
use crate::options::FileFormat;
use crate::record::{AnchorRecord, FeatureMapRecord, LinkRecord};

#[rustfmt::skip]
const PIECES: &[&str] = &[
    "", " ", "\t", "\r", "\n", "\0", "'", "\"", "\\", "=", ";", ",", "[", "é", "😀", "a", "Z", "zone",
    "Height (m)", "type", "anchorhold_alias", "anchorhold_audience", "anchorhold_links",
];

fn text(rng: &mut StdRng) -> String {
    let pieces = if rng.random_bool(0.2) { &COLUMNS[..] } else { PIECES };
    (0..rng.random_range(0..=2)).map(|_| *pieces.choose(rng).unwrap()).collect()
}

fn number(rng: &mut StdRng) -> f64 {
    let (bits, degrees) = (f64::from_bits(rng.random()), rng.random_range(-180.0..180.0));
    *[0.0, -0.0, 1.0, 1e21, f64::NAN, f64::INFINITY, bits, degrees].choose(rng).unwrap()
}

fn maybe<T>(rng: &mut StdRng, make: fn(&mut StdRng) -> T) -> Option<T> {
    rng.random_bool(0.7).then(|| make(rng))
}

fn some<T>(rng: &mut StdRng, make: fn(&mut StdRng) -> T) -> Vec<T> {
    (0..rng.random_range(0..4)).map(|_| make(rng)).collect()
}

fn orientation(rng: &mut StdRng) -> [f64; 4] {
    [(); 4].map(|()| number(rng))
}

fn record(rng: &mut StdRng) -> AnchorRecord {
    AnchorRecord {
        id: text(rng),
        alias: text(rng),
        latitude: maybe(rng, number),
        longitude: maybe(rng, number),
        height_m: maybe(rng, number),
        space: maybe(rng, |rng| rng.random()),
        x_m: maybe(rng, number),
        y_m: maybe(rng, number),
        z_m: maybe(rng, number),
        orientation: maybe(rng, orientation),
        horizontal_accuracy_m: maybe(rng, number),
        vertical_accuracy_m: maybe(rng, number),
        tags: some(rng, text),
        properties: some(rng, |rng| (text(rng), text(rng))).into_iter().collect(),
        quality: maybe(rng, |rng| rng.random()),
        creator: text(rng),
        audience: some(rng, text),
        links: some(rng, |rng| LinkRecord {
            anchor_id: text(rng),
            x_m: number(rng),
            y_m: number(rng),
            z_m: number(rng),
            orientation: maybe(rng, orientation),
        }),
        create_time: maybe(rng, text),
        update_time: maybe(rng, text),
        expire_time: maybe(rng, text),
        feature_map: maybe(rng, |rng| FeatureMapRecord {
            format: text(rng),
            size_bytes: rng.random(),
            sha256: text(rng),
            landmarks: maybe(rng, |rng| rng.random()),
            view_arc_deg: maybe(rng, |rng| rng.random()),
        }),
        etag: text(rng),
        revision: rng.random(),
    }
}

fn cells(record: &AnchorRecord) -> serde_json::Result<[String; COLUMNS.len()]> {
    let value = serde_json::to_value(record)?;
    let is_escaped = is_formula(&record.creator) || is_formula(&record.alias);
    Ok(COLUMNS.map(|column| match (column, &value[column]) {
        (_, Value::Null) => String::new(),
        ("creator" | "alias" | "etag", Value::String(text)) if is_escaped => {
            format!("{ESCAPE}{text}")
        }
        (_, Value::String(text)) => text.clone(),
        ("tags", _) if record.tags.iter().all(|tag| is_plain(tag)) => record.tags.join(";"),
        (_, other) => other.to_string(),
    }))
}

fn row(cells: [String; COLUMNS.len()], delimiter: &str) -> String {
    let quoted = cells.map(|cell| match cell.contains([',', ';', '\t', '"', '\r', '\n']) {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell,
    });
    quoted.join(delimiter) + "\n"
}

fn feature(record: &AnchorRecord) -> serde_json::Result<Value> {
    let Value::Object(mut properties) = serde_json::to_value(record)? else {
        return Ok(Value::Null);
    };
    let geometry = match (record.longitude, record.latitude, record.height_m) {
        (Some(longitude), Some(latitude), height_m) => {
            json!({"type": "Point", "coordinates": [longitude, latitude, height_m.unwrap_or(0.0)]})
        }
        _ => Value::Null,
    };
    for name in ["id", "latitude", "longitude", "height_m", "properties"] {
        properties.remove(name);
    }
    let renamed = [
        ("alias", names::FEATURE_ALIAS),
        ("audience", names::FEATURE_AUDIENCE),
        ("links", names::FEATURE_LINKS),
    ];
    for (name, in_feature) in renamed {
        if let Some(value) = properties.remove(name) {
            properties.insert(in_feature.to_owned(), value);
        }
    }
    let mut reserved = Map::new();
    for (name, value) in &record.properties {
        let is_reserved = value.is_empty()
            || names::reserved(name).is_some()
            || renamed.iter().any(|(_, it)| it == name);
        let target = if is_reserved { &mut reserved } else { &mut properties };
        target.insert(name.clone(), Value::String(value.clone()));
    }
    if !reserved.is_empty() {
        properties.insert("properties".to_owned(), Value::Object(reserved));
    }
    Ok(json!({
        "type": "Feature", "id": record.id, "geometry": geometry, "properties": properties,
    }))
}

fn written(format: FileFormat, record: &AnchorRecord) -> String {
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(format, &mut bytes).unwrap();
    writer.add(record).unwrap();
    writer.add(record).unwrap();
    writer.end().unwrap();
    String::from_utf8(bytes).unwrap()
}

#[test]
fn every_format_has_the_bytes_that_the_records_json_gives() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        let record = record(&mut rng);
        for (format, delimiter) in [(FileFormat::Csv, ","), (FileFormat::Tsv, "\t")] {
            let header = row(COLUMNS.map(str::to_owned), delimiter);
            let row = row(cells(&record).unwrap(), delimiter);
            assert_eq!(written(format, &record), format!("{header}{row}{row}"));
        }
        let feature = feature(&record).unwrap();
        let start = r#"{"type": "FeatureCollection", "features": ["#;
        let collection = format!("{start}\n{feature},\n{feature}\n]}}\n");
        assert_eq!(written(FileFormat::Geojson, &record), collection);
        let line = serde_json::to_string(&record).unwrap();
        assert_eq!(written(FileFormat::Ndjson, &record), format!("{line}\n{line}\n"));
    }
}
