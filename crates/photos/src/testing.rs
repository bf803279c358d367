//! Makes image files and damaged input for tests.

use exif::{Field, In, Tag, Value};

use crate::numbers::{Random, to_u8, to_usize};

/// An EXIF block with these fields.
pub(crate) fn tiff(fields: &[(Tag, Value)]) -> Vec<u8> {
    let make = [(Tag::Make, Value::Ascii(vec![b"test".to_vec()]))];
    let field = |(tag, value)| Field { tag, ifd_num: In::PRIMARY, value };
    let fields: Vec<Field> = fields.iter().cloned().chain(make).map(field).collect();
    let mut writer = exif::experimental::Writer::new();
    fields.iter().for_each(|field| writer.push_field(field));
    let mut bytes = std::io::Cursor::new(Vec::new());
    writer.write(&mut bytes, false).unwrap();
    bytes.into_inner()
}

/// A PNG with 8 or 16 bits a sample, as the number of bytes says.
pub(crate) fn png(
    size: [u32; 2],
    colour: png::ColorType,
    samples: &[u8],
    exif: Vec<u8>,
) -> Vec<u8> {
    let (mut bytes, mut info) = (Vec::new(), png::Info::with_size(size[0], size[1]));
    info.color_type = colour;
    if (size[0] * size[1]) as usize * colour.samples() < samples.len() {
        info.bit_depth = png::BitDepth::Sixteen;
    }
    info.exif_metadata = (!exif.is_empty()).then(|| exif.into());
    let mut writer = png::Encoder::with_info(&mut bytes, info).unwrap().write_header().unwrap();
    writer.write_image_data(samples).unwrap();
    writer.finish().unwrap();
    bytes
}

/// A grey JPEG with a fine pattern.
pub(crate) fn jpeg([width, height]: [u32; 2], exif: Vec<u8>) -> Vec<u8> {
    let samples: Vec<u8> = (0..width * height).map(|i| (i * 37).to_le_bytes()[0]).collect();
    let mut bytes = Vec::new();
    let mut encoder = jpeg_encoder::Encoder::new(&mut bytes, 75);
    if let Some(exif) = Some(exif).filter(|it| !it.is_empty()) {
        encoder.add_exif_metadata(&exif).unwrap();
    }
    let [width, height] = [width, height].map(|side| side.try_into().unwrap());
    encoder.encode(&samples, width, height, jpeg_encoder::ColorType::Luma).unwrap();
    bytes
}

/// `bytes` with one to three changes. Equal seeds give equal results.
pub(crate) fn mutate(bytes: &[u8], seed: u64) -> Vec<u8> {
    const INSERTS: &[&[u8]] =
        &[b"\xff\xff\xff\xff", b"\0", b"\n", b"-", b"e308", b" nan ", b"99999999999", b"[", b"\""];
    let (mut bytes, mut random) = (bytes.to_vec(), Random(seed));
    for _ in 0..=seed % 3 {
        let mut below = |end: usize| to_usize(random.between(0.0, end as f64) - 0.5);
        let (at, insert) = (below(bytes.len()), INSERTS[below(INSERTS.len())]);
        let end = (at + insert.len()).min(bytes.len());
        match below(8) {
            0 => bytes.truncate(at),
            1 => drop(bytes.drain(at..end)),
            2 => drop(bytes.splice(at..at, insert.iter().copied())),
            3 | 4 => drop(bytes.splice(at..end, insert.iter().copied())),
            _ => bytes[at..end].iter_mut().take(1).for_each(|b| *b = to_u8(below(256) as f64)),
        }
    }
    bytes
}

/// The error and its causes, as the command line prints them.
pub(crate) fn message(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", message(cause)))
}
