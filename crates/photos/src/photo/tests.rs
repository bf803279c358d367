use exif::{Rational, Tag, Value};
use png::ColorType as Colour;

use super::*;
use crate::testing::{jpeg, message, mutate, png, tiff};

fn ratios(parts: &[(u32, u32)]) -> Value {
    Value::Rational(parts.iter().copied().map(Rational::from).collect())
}

fn short(value: u16) -> Value {
    Value::Short(vec![value])
}

fn text(value: &str) -> Value {
    Value::Ascii(vec![value.into()])
}

fn with_exif(fields: &[(Tag, Value)]) -> Result<Photo, PhotoError> {
    Photo::decode(&jpeg([16, 8], tiff(fields)))
}

fn gps_fields() -> Vec<(Tag, Value)> {
    vec![
        (Tag::GPSLatitude, ratios(&[(33, 1), (30, 1), (360, 10)])),
        (Tag::GPSLatitudeRef, text("S")),
        (Tag::GPSLongitude, ratios(&[(70, 1), (15, 1), (0, 0)])),
        (Tag::GPSLongitudeRef, text("W")),
        (Tag::GPSAltitude, ratios(&[(25, 2)])),
        (Tag::GPSAltitudeRef, Value::Byte(vec![1])),
        (Tag::GPSHPositioningError, ratios(&[(9, 2)])),
    ]
}

#[test]
fn every_png_colour_type_becomes_rgb_over_white() {
    let wide = |samples: &[u16]| samples.iter().flat_map(|s| s.to_be_bytes()).collect::<Vec<_>>();
    for (colour, samples, expected) in [
        (Colour::Grayscale, vec![7], [7; 3]),
        (Colour::GrayscaleAlpha, vec![7, 255], [7; 3]),
        (Colour::GrayscaleAlpha, vec![7, 0], [255; 3]),
        (Colour::Rgb, vec![1, 2, 3], [1, 2, 3]),
        (Colour::Rgba, vec![0, 255, 1, 255], [0, 255, 1]),
        (Colour::Rgba, vec![0, 0, 255, 128], [127, 127, 255]),
        (Colour::Grayscale, wide(&[0x1234]), [0x12; 3]),
        (Colour::Rgba, wide(&[0x0100, 0x0200, 0x0300, 0xffff]), [1, 2, 3]),
    ] {
        let photo = Photo::decode(&png([1, 1], colour, &samples, Vec::new())).unwrap();
        assert_eq!(photo.rgb(), expected, "{colour:?}");
    }
}

#[test]
fn a_cmyk_jpeg_is_decoded() {
    // One block for each of four components, with no difference from the middle level.
    let huffman = |class: u8| [&[0xff, 0xc4, 0, 20, class, 1][..], &[0; 16]].concat();
    let file = [
        &b"\xff\xd8\xff\xee\0\x0eAdobe\0\x64\0\0\0\0\0\xff\xdb\0\x43\0"[..],
        &[1; 64],
        b"\xff\xc0\0\x14\x08\0\x08\0\x08\x04\x01\x11\0\x02\x11\0\x03\x11\0\x04\x11\0",
        &huffman(0x00),
        &huffman(0x10),
        b"\xff\xda\0\x0e\x04\x01\0\x02\0\x03\0\x04\0\0\x3f\0\0\xff\xd9",
    ];
    assert_eq!(Photo::decode(&file.concat()).unwrap().rgb(), [64; 8 * 8 * 3]);
}

#[test]
fn other_formats_are_named_with_a_way_to_convert() {
    let error = Photo::decode(b"\0\0\0\x18ftypheic\0\0\0\0").unwrap_err().to_string();
    assert!(error.contains("HEIC") && error.contains("magick"), "{error}");
    assert_eq!(Photo::decode(b"RIFF\0\0\0\0WEBPVP8 "), Err(PhotoError::Format("WebP")));
    assert_eq!(Photo::decode(b""), Err(PhotoError::NotAnImage));
    let folder = tempfile::tempdir().unwrap();
    let missing = message(&Photo::open(&folder.path().join("gone.jpg")).unwrap_err());
    assert!(missing.contains("gone.jpg") && missing.contains("No such file"), "{missing}");
}

#[test]
fn a_claimed_size_is_refused_before_decoding() {
    let mut file = png([1, 1], Colour::Grayscale, &[0], Vec::new());
    file[16..24].copy_from_slice([100_000_u32.to_be_bytes(); 2].as_flattened());
    assert_eq!(Photo::decode(&file), Err(PhotoError::TooLarge { width: 100_000, height: 100_000 }));

    let claiming = |side: u16| {
        let mut file = jpeg([16, 8], Vec::new());
        let at = file.windows(2).position(|marker| marker == [0xff, 0xc0]).unwrap() + 5;
        file[at..at + 4].copy_from_slice([side.to_be_bytes(); 2].as_flattened());
        Photo::decode(&file)
    };
    assert_eq!(claiming(65_000), Err(PhotoError::TooLarge { width: 65_000, height: 65_000 }));
    assert_eq!(claiming(19_000), Err(PhotoError::TooLarge { width: 19_000, height: 19_000 }));
    assert_eq!(claiming(10_000), Err(PhotoError::Truncated));
}

#[test]
fn a_truncated_file_is_refused_and_a_trailer_is_not() {
    // As with a thumbnail, an end-of-image marker lies inside the EXIF segment.
    let whole = jpeg([32, 32], tiff(&[(Tag::MakerNote, Value::Undefined(vec![0xff, 0xd9], 0))]));
    for length in 3..whole.len() {
        assert_eq!(Photo::decode(&whole[..length]), Err(PhotoError::Truncated), "{length}");
    }
    assert!(Photo::decode(&[&whole[..], b"\0\0\0\x18ftypmp42\xff"].concat()).is_ok());
    let whole = png([16, 16], Colour::Grayscale, &(0..=255).collect::<Vec<u8>>(), Vec::new());
    // What follows the pixels is a checksum and an empty chunk.
    for length in 8..whole.len() - 16 {
        assert_eq!(Photo::decode(&whole[..length]), Err(PhotoError::Truncated), "{length}");
    }
}

#[test]
fn orientation_leaves_the_pixels_as_stored_and_a_mirror_is_refused() {
    let photo = with_exif(&[(Tag::Orientation, short(6))]).unwrap();
    assert_eq!((photo.width(), photo.height(), photo.rotation()), (16, 8, Rotation::Clockwise90));
    assert_eq!(with_exif(&[(Tag::Orientation, short(0))]).unwrap().rotation(), Rotation::None);
    for mirrored in [2, 4, 5, 7] {
        let result = with_exif(&[(Tag::Orientation, short(mirrored))]);
        assert_eq!(result, Err(PhotoError::Mirrored(mirrored.into())));
    }
}

#[test]
fn gps_has_its_signs_and_a_position_without_a_fix_is_absent() {
    let expected = Gps {
        latitude_deg: -33.51,
        longitude_deg: -70.25,
        altitude_m: Some(-12.5),
        accuracy_m: Some(4.5),
    };
    assert_eq!(with_exif(&gps_fields()).unwrap().gps(), Some(expected));
    let void = [gps_fields(), vec![(Tag::GPSStatus, text("V"))]].concat();
    assert_eq!(with_exif(&void).unwrap().gps(), None);
    for degrees in [(0, 1), (0, 0), (91, 1)] {
        let fields = [Tag::GPSLatitude, Tag::GPSLongitude].map(|tag| (tag, ratios(&[degrees])));
        assert_eq!(with_exif(&fields).unwrap().gps(), None, "{degrees:?}");
    }
}

#[test]
fn the_focal_length_follows_a_resize_and_says_how_sure_it_is() {
    let guess = |fields: &[(Tag, Value)], size| {
        let guess = Metadata::parse(tiff(fields)).unwrap().focal_guess(size);
        format!("{:.0} {:.2} {:?}", guess.length_px, guess.relative_sigma, guess.source)
    };
    let sized = |fields: &[(Tag, Value)], width, height| {
        let size = [(Tag::PixelXDimension, short(width)), (Tag::PixelYDimension, short(height))];
        [fields, &size].concat()
    };
    let film = [(Tag::FocalLengthIn35mmFilm, short(36))];
    assert_eq!(guess(&film, [900, 600]), "900 0.03 Equivalent35mm");
    // Between 800 by width and 832 by diagonal, however the pixels are turned or resized.
    assert_eq!(guess(&film, [800, 600]), "816 0.05 Equivalent35mm");
    assert_eq!(guess(&sized(&film, 4032, 3024), [600, 800]), "816 0.05 Equivalent35mm");
    assert_eq!(guess(&sized(&film, 4032, 3024), [900, 600]), "900 0.30 Equivalent35mm", "cropped");

    let plane = [
        (Tag::FocalLengthIn35mmFilm, short(0)),
        (Tag::FocalLength, ratios(&[(24, 1)])),
        (Tag::FocalPlaneXResolution, ratios(&[(6350, 1)])),
    ];
    assert_eq!(guess(&sized(&plane, 6000, 4000), [6000, 4000]), "6000 0.03 FocalPlane");
    assert_eq!(guess(&sized(&plane, 6000, 4000), [900, 600]), "900 0.03 FocalPlane");
    assert_eq!(guess(&sized(&plane, 900, 600), [900, 600]), "765 0.30 Typical", "size rewritten");
    assert_eq!(guess(&sized(&plane, 2048, 1365), [2048, 1365]), "1741 0.30 Typical", "exported");
    // A camera that stores a small photo states the resolution of that photo.
    let small = [plane[1].clone(), (Tag::FocalPlaneXResolution, ratios(&[(2032, 1)]))];
    assert_eq!(guess(&sized(&small, 1920, 1280), [1920, 1280]), "1920 0.03 FocalPlane");
    assert_eq!(guess(&small, [1920, 1280]), "1920 0.03 FocalPlane");
    assert_eq!(guess(&[], [900, 600]), "765 0.30 Typical");
    let camera = with_exif(&[]).unwrap().camera_guess().unwrap();
    assert_eq!(camera.to_string(), "SIMPLE_PINHOLE 16 8 13.6 8 4");
}

#[test]
fn a_camera_fits_a_resized_photo_and_no_other() {
    let camera: Camera = "PINHOLE 4000 3000 3000 3000 2000 1500".parse().unwrap();
    let fit = |size| fit_camera(&camera, size).map(|c| c.to_string()).map_err(|e| e.to_string());
    assert_eq!(fit([1000, 750]).unwrap(), "PINHOLE 1000 750 750 750 500 375");
    assert!(fit([333, 249]).is_ok() && fit([333, 250]).is_ok() && fit([8000, 6000]).is_ok());
    assert!(fit([4000, 2990]).unwrap_err().contains("cropped"));
    assert!(fit([3000, 4000]).unwrap_err().contains("EXIF rotation"));
}

#[test]
fn damaged_files_give_a_photo_or_an_error() {
    let exif = tiff(&[gps_fields(), vec![(Tag::FocalLengthIn35mmFilm, short(26))]].concat());
    let files = [jpeg([24, 16], exif.clone()), png([4, 4], Colour::GrayscaleAlpha, &[9; 64], exif)];
    let mut decoded = 0;
    for (seed, file) in (0..4000).zip(files.iter().cycle()) {
        if let Ok(photo) = Photo::decode(&mutate(file, seed)) {
            assert_eq!(photo.rgb().len(), (photo.width() * photo.height() * 3) as usize, "{seed}");
            assert!(photo.camera_guess().is_ok(), "{seed}");
            decoded += 1;
        }
    }
    assert!((100..3900).contains(&decoded), "{decoded}");
}
