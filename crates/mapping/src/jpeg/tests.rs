#![expect(clippy::indexing_slicing, reason = "tests may panic")]

use jpeg_encoder::{ColorType, Encoder, SamplingFactor};

use super::*;

const PIXELS_MAX: usize = 1 << 20;
/// A pattern of 53 x 37 pixels as libjpeg-turbo writes it, which is the encoder of Android and of browsers.
const OF_LIBJPEG: [&[u8]; 3] = [
    include_bytes!("samples/420-restarts.jpg"),
    include_bytes!("samples/422-optimized.jpg"),
    include_bytes!("samples/gray-exif.jpg"),
];

fn decode(file: &[u8]) -> Result<Vec<u8>, JpegError> {
    Jpeg::open(file, PIXELS_MAX)?.gray()
}

/// xorshift64.
fn below(state: &mut u64, end: usize) -> usize {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    usize::try_from(*state % end as u64).unwrap()
}

fn noise(width: u16, height: u16, quality: u8, color: ColorType) -> Vec<u8> {
    let (mut state, mut file) = (u64::from(width), Vec::new());
    let channels = if color == ColorType::Luma { 1 } else { 3 };
    let samples = usize::from(width) * usize::from(height) * channels;
    let bytes = (0..samples).map(|_| below(&mut state, 128) + 64);
    let bytes = Vec::from_iter(bytes.map(|it| u8::try_from(it).unwrap()));
    let mut encoder = Encoder::new(&mut file, quality);
    encoder.set_sampling_factor(SamplingFactor::F_1_1);
    encoder.encode(&bytes, width, height, color).unwrap();
    file
}

#[test]
fn the_gray_image_equals_that_of_another_decoder() {
    let mut files = OF_LIBJPEG.map(<[u8]>::to_vec).to_vec();
    for (width, height, quality) in [(64, 48, 70), (1, 1, 50), (61, 35, 100), (17, 130, 20)] {
        files.extend([ColorType::Luma, ColorType::Rgb].map(|it| noise(width, height, quality, it)));
    }
    for (at, file) in files.iter().enumerate() {
        let other = zune_jpeg::JpegDecoder::new(std::io::Cursor::new(file)).decode().unwrap();
        let other = other.as_chunks::<3>().0;
        let luma = |[r, g, b]: [f32; 3]| 0.299 * r + 0.587 * g + 0.114 * b;
        let gray = decode(file).unwrap();
        assert_eq!(gray.len(), other.len());
        // A color that is clipped has another brightness.
        let is_clipped = |pixel: &[u8; 3]| pixel.contains(&0) || pixel.contains(&255);
        assert!(10 * other.iter().filter(|it| is_clipped(it)).count() < gray.len(), "file {at}");
        for (ours, theirs) in gray.iter().zip(other.iter()).filter(|(_, it)| !is_clipped(it)) {
            assert!((f32::from(*ours) - luma(theirs.map(f32::from))).abs() <= 2.0, "file {at}");
        }
    }
}

#[test]
fn every_prefix_is_truncated_and_what_follows_the_image_is_ignored() {
    for file in OF_LIBJPEG {
        for length in 2..file.len() {
            assert_eq!(Jpeg::open(&file[..length], PIXELS_MAX).err(), Some(JpegError::Truncated));
        }
        assert_eq!(decode(&[file, &[0; 99]].concat()).unwrap(), decode(file).unwrap());
    }
}

#[test]
fn a_progressive_or_large_file_is_refused_by_its_header() {
    let progressive = Jpeg::open(include_bytes!("samples/progressive.jpg"), PIXELS_MAX);
    assert_eq!(progressive.err(), Some(JpegError::Unsupported("is progressive")));
    let large = JpegError::TooLarge { width: 53, height: 37, pixels_max: 1_000 };
    assert_eq!(Jpeg::open(OF_LIBJPEG[0], 1_000).err(), Some(large));
}

#[test]
fn no_mutation_makes_it_panic() {
    let (mut state, mut decoded) = (1, 0);
    for round in 0..30_000 {
        let mut file = OF_LIBJPEG[round % OF_LIBJPEG.len()].to_vec();
        for _ in 0..=below(&mut state, 4) {
            let (at, any) = (below(&mut state, file.len()), below(&mut state, 256));
            let byte = [u8::try_from(any).unwrap(), 0, 0xff, file[at] ^ 1 << (any % 8)]
                [below(&mut state, 4)];
            match below(&mut state, 8) {
                0 => file.insert(at, byte),
                1 => drop(file.remove(at)),
                _ => file[at] = byte,
            }
        }
        if let Ok(jpeg) = Jpeg::open(&file, PIXELS_MAX)
            && let Ok(gray) = jpeg.gray()
        {
            assert_eq!(gray.len(), jpeg.size().iter().product(), "round {round}");
            decoded += 1;
        }
    }
    assert!((1_000..29_000).contains(&decoded), "{decoded}");
}

#[test]
fn a_frame_without_huffman_tables_has_the_standard_ones() {
    for color in [ColorType::Luma, ColorType::Rgb] {
        let file = noise(64, 48, 95, color);
        let (mut bare, mut at) = (file[..2].to_vec(), 2);
        while file[at + 1] != START_OF_SCAN {
            let end = at + 2 + usize::from(u16::from_be_bytes([file[at + 2], file[at + 3]]));
            if file[at + 1] != 0xc4 {
                bare.extend(&file[at..end]);
            }
            at = end;
        }
        bare.extend(&file[at..]);
        assert!(bare.len() + 200 < file.len());
        assert_eq!(decode(&bare).unwrap(), decode(&file).unwrap());
    }
}
