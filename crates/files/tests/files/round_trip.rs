//! What `export` writes is read back bit for bit.

use anchorhold_files::{AnchorRecord, FileFormat, Writer};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::{convert, limits, v1};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::{csv, file, geojson, ndjson};

pub(crate) const FORMATS: [FileFormat; 4] =
    [FileFormat::Csv, FileFormat::Tsv, FileFormat::Geojson, FileFormat::Ndjson];

/// What hostile text is made of.
#[rustfmt::skip]
const PIECES: &[&str] = &[
    "", " ", "\t", "\r", "\n", "\r\n", "\0", "\u{1a}", "\u{1e}", "\u{feff}", "\u{fffd}", "\u{2028}", "\u{a0}", "'",
    "\"", "\\", "=", "+", "-", "@", ";", ",", "|", "#", "[", "]", "{", "}", "é", "😀", "1,5", "1.10",
    "null", "NA", "{\"a\":1}", "[\"a\"]", "{'a'", "\n1,2,3\n", "id", "ID", "etag", "lat", "long",
    "Height (m)", "height_m", "altitude", "elevation_ft", "X", "Y", "x", "space", "tags", "properties",
    "quality", "type", "Feature", "FeatureCollection", "features", "geometry", "coordinates", "crs",
    "position", "expireTime", "createTime", "feature.id", "alias", "anchorhold_alias",
    "links", "anchorhold_links", "audience", "anchorhold_audience", "creator", "group:",
    "\\N", "{a=1, b=2}", "$oid", "{\"$oid\":\"a\"}",
];

fn text(rng: &mut StdRng) -> String {
    (0..rng.random_range(1..=3)).map(|_| *PIECES.choose(rng).unwrap()).collect()
}

fn number(rng: &mut StdRng, least: f64, most: f64) -> f64 {
    let odd = [least, most, -9_999.0, 0.0, -0.0, 1.234, 5e-324, 1e-7, f64::from_bits(rng.random())];
    let odd = Some(*odd.choose(rng).unwrap()).filter(|it| (least..=most).contains(it));
    odd.filter(|_| rng.random()).unwrap_or_else(|| rng.random_range(least..=most))
}

fn pose(rng: &mut StdRng) -> v1::Pose {
    let axes = [(); 3].map(|()| number(rng, -0.5, 0.5));
    let ([x, y, z], w) = (axes, (1.0 - axes.iter().map(|it| it * it).sum::<f64>()).sqrt());
    let orientation = Some(v1::Quaternion { x, y, z, w });
    let frame = if rng.random() {
        v1::pose::Frame::Geo(v1::GeoPose {
            latitude_deg: number(rng, -90.0, 90.0),
            longitude_deg: number(rng, -180.0, 180.0),
            height_m: number(rng, -11_000.0, 100_000.0),
            orientation,
        })
    } else {
        let [x_m, y_m, z_m] = [(); 3].map(|()| number(rng, -1e6, 1e6));
        let space = rng.random_range(0..=limits::SPACE_NUMBER_MAX);
        v1::pose::Frame::Local(v1::LocalPose { space, x_m, y_m, z_m, orientation })
    };
    v1::Pose { frame: Some(frame) }
}

/// Any anchor that a cluster may hold.
fn anchor(rng: &mut StdRng) -> v1::Anchor {
    let pose = Some(pose(rng));
    let stored = convert::pose_from_wire(pose).unwrap();
    let id = AnchorId::derive(AccountNumber(1), &stored, RequestId(rng.random()), 0, 0).to_string();
    let mut tags: Vec<String> = (0..rng.random_range(0..4)).map(|_| text(rng)).collect();
    tags.retain(|tag| !tag.is_empty());
    tags.sort();
    tags.dedup();
    let properties = (0..rng.random_range(0..5)).map(|_| (text(rng), text(rng)));
    let properties = properties.filter(|(name, _)| !name.is_empty()).collect();
    let vertical_m = Some(number(rng, 0.0, 1e6));
    let accuracy = v1::Accuracy { horizontal_m: vertical_m.filter(|_| rng.random()), vertical_m };
    let time = anchorhold_model::Timestamp(rng.random_range(0..=limits::TIME_MS_MAX));
    // The second is rounded wrongly by way of a double.
    let qualities = [rng.random(), 7.038_531e-26, -0.0, 1.0];
    let map = v1::FeatureMapSummary {
        format: text(rng),
        size_bytes: 9,
        sha256: vec![7; 32].into(),
        landmarks: 3_383,
        view_arc_deg: 38,
    };
    let alias = Some(format!("{}{id}", text(rng)));
    let alias = alias.filter(|alias| convert::alias_from_wire(alias).is_ok() && rng.random());
    let entries = ["creator".to_owned(), format!("group:{}", text(rng))];
    let entries = Vec::from_iter(entries.into_iter().filter(|_| rng.random()));
    let audience = convert::audience_from_wire(&entries).map(Vec::from_iter).unwrap_or_default();
    let link =
        v1::Link { anchor_id: id.clone(), x_m: number(rng, -50.0, 50.0), ..Default::default() };
    v1::Anchor {
        id,
        links: Vec::from_iter(rng.random::<bool>().then_some(link)),
        audience,
        alias: alias.unwrap_or_default(),
        pose,
        accuracy: Some(accuracy).filter(|_| rng.random()),
        properties,
        tags,
        expire_time: Some(convert::time_to_wire(time)).filter(|_| rng.random()),
        creator: text(rng),
        quality: qualities.choose(rng).copied().filter(|_| rng.random()),
        feature_map: Some(map).filter(|_| rng.random()),
        ..v1::Anchor::default()
    }
}

/// Some anchors, and their export.
pub(crate) fn export(rng: &mut StdRng, format: FileFormat) -> (Vec<v1::Anchor>, Vec<u8>) {
    let anchors: Vec<v1::Anchor> = (0..rng.random_range(0..8)).map(|_| anchor(rng)).collect();
    let mut bytes = Vec::new();
    let mut writer = Writer::begin(format, &mut bytes).unwrap();
    for anchor in anchors.clone() {
        let time = Some(prost_types::Timestamp::default());
        let stored = v1::Anchor { etag: "1-2".into(), revision: 2, create_time: time, ..anchor };
        writer.add(&AnchorRecord::from(stored)).unwrap();
    }
    assert_eq!(writer.end().unwrap(), anchors.len() as u64);
    (anchors, bytes)
}

#[test]
fn any_anchors_come_back_bit_for_bit_in_every_format() {
    for (seed, format) in (0..4_000).zip(FORMATS.into_iter().cycle()) {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut anchors, bytes) = export(&mut rng, format);
        let keeps_ids = rng.random();
        let told = Some(format).filter(|_| bytes.is_empty() || rng.random());
        let context = format!("seed {seed}:\n{}", String::from_utf8_lossy(&bytes));
        let (rows, survey) =
            file(told, &bytes).mapping(|it| it.keeps_ids = keeps_ids).read().expect(&context);
        let read: Vec<v1::Anchor> =
            rows.into_iter().map(|row| row.anchor.expect(&context)).collect();
        let loses_links = !keeps_ids && anchors.iter().any(|anchor| !anchor.links.is_empty());
        assert_eq!(
            survey.notices.iter().any(|it| it.contains("the links of")),
            loses_links,
            "{context}"
        );
        for anchor in anchors.iter_mut().filter(|_| !keeps_ids) {
            (anchor.id, anchor.links) = Default::default();
        }
        for anchor in anchors.iter_mut().filter(|_| keeps_ids) {
            anchor.create_time = Some(prost_types::Timestamp::default());
        }
        // Unlike `==`, this tells -0.0 from 0.0.
        assert_eq!(format!("{read:?}"), format!("{anchors:?}"), "{context}");
        assert_eq!(survey.accounts.contains(&AccountNumber(1)), !anchors.is_empty(), "{context}");
        assert!(!survey.has_changed_rules && !survey.is_swapped, "{context}");
    }
}

#[test]
fn no_cell_of_an_export_is_a_formula_under_any_delimiters() {
    for seed in 0..1_000 {
        let (_, bytes) = export(&mut StdRng::seed_from_u64(seed), FileFormat::Csv);
        // As a spreadsheet reads it that splits at commas, semicolons and tabs alike.
        let bytes: Vec<u8> =
            bytes.iter().map(|it| if b";\t".contains(it) { b',' } else { *it }).collect();
        for row in csv::Reader::from_reader(&bytes[..]).into_records() {
            let row = row.unwrap();
            let is_formula = |cell: &str| {
                cell.starts_with('\r') || cell.trim().starts_with(['=', '+', '-', '@'])
            };
            let mut texts = row.iter().filter(|cell| cell.parse::<f64>().is_err());
            assert!(!texts.any(is_formula), "seed {seed}: {row:?}");
        }
    }
}

#[test]
fn exports_of_release_c85054f_are_read_as_they_were() {
    let id = "00000001-02c9-80f0-9d2f-19ae3a70c76f";
    let header = "id,latitude,longitude,height_m,space,x_m,y_m,z_m,orientation,feature_map,\
                  horizontal_accuracy_m,vertical_accuracy_m,tags,properties,quality,creator,\
                  create_time,update_time,expire_time,etag,revision";
    let row =
        |tags, creator| format!("{id},1.0,2.0,1.234,,,,,,,,,{tags},{{}},,{creator},,,,1-2,2\n");
    csv(format!("{header}\n{}{}", row("'+1;-2", "'=x"), row(r#""{""a"":1}""#, " =x ")))
        .gives(&["2: 1 2 1.234 by:'=x #'+1 #-2", "3: 1 2 1.234 by: =x  #{\"a\":1}"]);
    // Split at its semicolons, this row looks like a header.
    let tagged = format!("{id},,,,7,1.0,2.0,3.0,,,,,\"a;geometry;b\",{{}},,,,,,1-2,2");
    csv(format!("{header}\n{tagged}\n")).gives(&["2: 7 1 2 3 #a #b #geometry"]);
    let own = r#""etag":"1-2","revision":2,"tags":[]"#;
    geojson(format!(
        r#"{{"type": "FeatureCollection", "features": [{{"geometry":null,"id":"{id}","properties":
        {{{own},"altitude":"9","long":"8","quaternion":"q","space":7,"x_m":1.0,"y_m":2.0,"z_m":3.0}},
        "type":"Feature"}}]}}"#
    ))
    .gives(&["1: 7 1 2 3 altitude=9 long=8 quaternion=q"]);
    ndjson(format!(
        r#"{{"id":"{id}","latitude":1.0,"longitude":2.0,"properties":{{"id":""}},{own}}}"#
    ))
    .gives(&["1: 1 2 0 id="]);
}
