//! Damaged files give an error or anchors, never a panic.

use anchorhold_files::{FileFormat, Plan, Reader};
use anchorhold_proto::convert::AnchorDraft;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::markup::{GPX, KML, Packing, zip};
use crate::round_trip::{FORMATS, export};
use crate::{cases, file, gzip, utf16};

const SAMPLES: [&str; 12] = [
    KML,
    KML,
    "lat,NS,lon,tags\n1,S,2,\"{a=1, 'b:c'='d, e'}\"\n1,\\N,2,{a=1}\n",
    "{\"at\":{\"lat\":{\"$numberInt\":\"1\"},\"lng\":2},\"t\":{\"$date\":{\"$numberLong\":\"9\"}}}",
    GPX,
    GPX,
    "{\"a\":{\"x\":{\"lat\":1,\"lon\":2,\"tags\":\"[b, 'c:d']\"},\"y\":{\"audience\":\"{creator}\"}}}",
    "{\"a\":{\"crs\":null,\"b\":[{\"c\":[{\"緯度\":1,\"経度\":2}]},[]]}}",
    "Title\nname;shape;geom2\nX;POINT (2 1 -999);(1.5, 2)\n",
    "sep=;\nTitle\nWKT;ele;quality;expire_time\nSRID=4326;POINT Z (2 1 3);1.234,5 m;0,5;2030-01-01 10:00:00+0100\n",
    "lat,lon,,tags\n\"47°22'38\"\"N\",W 8°30.6',x,\"{\"\"a\"\":1}\"\n",
    "{\"pose\":{\"local\":{\"space\":7,\"orientation\":{\"w\":1}}},\"accuracy\":{\"horizontalM\":1}}",
];
#[rustfmt::skip]
const TOKENS: &[&[u8]] = &[
    b"\"", b",", b";", b"\n", b"\r", b"\0", b"\\", b"{", b"}", b"[", b"]", b":", b"-", b".", b"e999",
    b"\xff", b"\xff\xfe", b"\xef\xbb\xbf", b"\xc3\xa9", b"\xe2\x88\x92", b"\x1e", b"\x1b", b"null", b"\\ud800",
    b"<", b">", b"&", b"&#27;", b"</", b"<a>", b"<!--", b"<![CDATA[", b"<Placemark/>", b"PK\x07\x08",
];

fn mutate(rng: &mut StdRng, bytes: &mut Vec<u8>) {
    let at = rng.random_range(0..=bytes.len());
    let end = bytes.len().min(at + rng.random_range(0..20));
    match rng.random_range(0..12) {
        0 => bytes.truncate(at),
        1 | 2 => drop(bytes.drain(at..end)),
        3 | 4 => drop(bytes.splice(at..at, bytes[at..end].to_vec())),
        5 => drop(bytes.splice(at..end.min(at + 1), [rng.random()])),
        6 if rng.random() => *bytes = gzip(bytes),
        6 => *bytes = utf16(&String::from_utf8_lossy(bytes), u16::to_le_bytes, rng.random()),
        _ => drop(bytes.splice(at..at, TOKENS.choose(rng).unwrap().to_vec())),
    }
}

#[test]
fn a_mutated_file_gives_an_error_or_the_same_rows_in_each_pass() {
    let cases = cases::paths().into_iter().map(|path| std::fs::read(path).unwrap());
    let samples: Vec<Vec<u8>> = cases.chain(SAMPLES.map(Into::into)).collect();
    let (mut anchors, mut bad_rows, mut refusals) = (0, 0, 0);
    for seed in 0..10_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let format: FileFormat = *FORMATS.choose(&mut rng).unwrap();
        let mut bytes = match rng.random_ratio(1, 5) {
            true => export(&mut rng, format).1,
            false => samples.choose(&mut rng).unwrap().clone(),
        };
        (0..rng.random_range(1..4)).for_each(|_| mutate(&mut rng, &mut bytes));
        if bytes.starts_with(b"<") && rng.random() {
            let packing = Packing { is_deflated: rng.random(), is_streamed: rng.random() };
            bytes = zip(&[("a.png", "x"), ("doc.kml", &*String::from_utf8_lossy(&bytes))], packing);
            (0..rng.random_range(0..2)).for_each(|_| mutate(&mut rng, &mut bytes));
        }
        let mut file = file(Some(format).filter(|_| rng.random_ratio(1, 4)), bytes);
        if rng.random_ratio(1, 4) {
            file = file.encoding(["utf-8", "windows-1250", "shift_jis"].choose(&mut rng).unwrap());
        }
        file.options.dialect.plain_quotes = rng.random_ratio(1, 8);
        file.options.dialect.ragged_rows = rng.random_ratio(1, 8);
        file.options.dialect.header = rng.random_ratio(1, 16).then(|| "a,lat,lon".to_owned());
        let read =
            std::panic::catch_unwind(|| file.read()).unwrap_or_else(|_| panic!("seed {seed}"));
        let Ok((rows, survey)) = read else {
            refusals += 1;
            continue;
        };
        let plan: &Plan = &survey.plan;
        let mut again = Reader::new(file.open(), &file.options, plan).unwrap();
        assert!(again.by_ref().map(Result::unwrap).eq(rows.clone()), "seed {seed}");
        assert_eq!(again.digest(), survey.digest, "seed {seed}");
        for row in rows {
            match row.anchor {
                Ok(anchor) => anchors += u32::from(AnchorDraft::from_wire(anchor).is_ok()),
                Err(problem) => {
                    assert!(!problem.contains(char::is_control), "seed {seed}: {problem:?}");
                    bad_rows += 1;
                }
            }
        }
    }
    assert!(1_000 < anchors.min(bad_rows).min(refusals), "{anchors} {bad_rows} {refusals}");
}
