//! KML, KMZ and GPX.

use std::io::{Cursor, Seek, Write};

use anchorhold_files::{FileFormat, RECORD_BYTES_MAX};
use flate2::Compression;
use flate2::write::DeflateEncoder;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use crate::{File, file, gzip, utf16};

pub(crate) const KML: &str = r##"<?xml version="1.0" encoding="UTF-8"?>
<kml xmlns="http://www.opengis.net/kml/2.2"><Document><name>Park</name>
<Folder><name>Signs</name>
<Placemark id="p1"><name>Gate &amp; caf&#233;</name><styleUrl>#red</styleUrl><Point><coordinates> 4.8, 52.3,0
</coordinates></Point></Placemark></Folder>
<Placemark><description><![CDATA[<b>Lion</b>]]>&nbsp;</description><ExtendedData><Data name="tags"><value>a;b</value></Data>
<SchemaData><SimpleData name="kind">statue</SimpleData></SchemaData></ExtendedData>
<MultiGeometry><Point><altitudeMode>absolute</altitudeMode><coordinates>4.9,52.4,7</coordinates></Point></MultiGeometry></Placemark>
</Document></kml>
"##;
const KML_ROWS: [&str; 2] = [
    "4: 52.3 4.8 0 folder=Signs id=p1 name=Gate & café",
    "6: 52.4 4.9 49.9 #a #b description=<b>Lion</b>&nbsp; kind=statue",
];
pub(crate) const GPX: &str = r#"<?xml version="1.0"?>
<gpx version="1.1" xmlns:o="urn:example"><metadata><name>Walk</name></metadata>
<wpt lat="46.5" lon="6.6"><ele>372.5</ele><name>Pier</name><link href="a.jpg"/><link href="b.jpg"/>
<extensions><o:height>3</o:height></extensions></wpt>
<wpt lon='6.7' lat='46.6'/>
<trk><trkseg><trkpt lat="1" lon="2"><ele>3</ele></trkpt></trkseg></trk>
</gpx>
"#;

/// How an archive stores its files.
#[derive(Clone, Copy)]
pub(crate) struct Packing {
    pub(crate) is_deflated: bool,
    /// Whether the sizes follow the data.
    pub(crate) is_streamed: bool,
}

const USUAL: Packing = Packing { is_deflated: true, is_streamed: false };

const STORED: Packing = Packing { is_deflated: false, is_streamed: false };

pub(crate) fn zip<T: AsRef<[u8]>>(files: &[(&str, T)], packing: Packing) -> Vec<u8> {
    fn write<W: Write + Seek>(mut zip: ZipWriter<W>, files: &[(&str, &[u8])], packing: Packing) {
        let method = match packing.is_deflated {
            true => CompressionMethod::Deflated,
            false => CompressionMethod::Stored,
        };
        for (name, contents) in files {
            zip.start_file(name, SimpleFileOptions::DEFAULT.compression_method(method)).unwrap();
            zip.write_all(contents).unwrap();
        }
        zip.finish().unwrap();
    }
    let files = Vec::from_iter(files.iter().map(|(name, contents)| (*name, contents.as_ref())));
    let mut bytes = Vec::new();
    match packing.is_streamed {
        true => write(ZipWriter::new_stream(&mut bytes), &files, packing),
        false => write(ZipWriter::new(Cursor::new(&mut bytes)), &files, packing),
    }
    bytes
}

/// Where each entry of the central directory begins.
fn directory(archive: &[u8]) -> Vec<usize> {
    (0..archive.len()).filter(|at| archive[*at..].starts_with(b"PK\x01\x02")).collect()
}

fn kml(inner: &str) -> File {
    file(None, format!("<kml><Document>{inner}</Document></kml>"))
}

fn point(inner: &str) -> String {
    format!("<Placemark><Point>{inner}</Point></Placemark>\n")
}

#[test]
fn placemarks_are_read_in_any_encoding_and_whatever_the_name_says() {
    let latin1 = KML.replace("UTF-8", "ISO-8859-15").replace("&#233;", "\0");
    let latin1: Vec<u8> = latin1.bytes().map(|it| if it == 0 { 0xe9 } else { it }).collect();
    let prefixed =
        KML.replace("<Placemark", "<k:Placemark").replace("</Placemark", "</k:Placemark");
    let texts = [KML.into(), gzip(KML.as_bytes()), utf16(KML, u16::to_be_bytes, true), latin1];
    for bytes in texts.into_iter().chain([prefixed.into(), KML.replace('\n', "\r\n").into()]) {
        for format in [None, Some(FileFormat::Kml), Some(FileFormat::Csv)] {
            let survey = file(format, &bytes).gives(&KML_ROWS).read().unwrap().1;
            assert_eq!((survey.format, survey.notices.len()), (FileFormat::Kml, 1), "{survey:?}");
            assert!(
                survey.columns.iter().any(|it| it.name == "styleUrl" && it.field == "left_out")
            );
        }
    }
    file(Some(FileFormat::Kml), "lat,lon\n1,2\n").fails_with(&["neither KML nor GPX", "lat,lon"]);
    file(Some(FileFormat::Gpx), "\n").fails_with(&["is empty"]);
}

#[test]
fn a_placemark_that_is_no_point_is_a_bad_row() {
    let rows = [
        "<Placemark><LineString><coordinates>1,2 3,4</coordinates></LineString></Placemark>\n".into(),
        "<Placemark><name>a</name><LookAt><latitude>1</latitude><longitude>2</longitude></LookAt></Placemark>\n".into(),
        point("<coordinates>1,2 3,4</coordinates>"),
        point(&format!("<coordinates>{}</coordinates>", " ".repeat(RECORD_BYTES_MAX))),
        point("<altitudeMode>relativeToGround</altitudeMode><coordinates>2,1,30</coordinates>"),
    ];
    kml(&rows.concat()).says("relative to the ground in 1 row").gives(&[
        "1! the geometry is a LINESTRING",
        "2! there is no position",
        "3! are not longitude,latitude",
        "4! longer than 1 MiB",
        "5: 1 2 0 altitude_above_ground=30",
    ]);
}

#[test]
fn waypoints_are_read_and_tracks_only_on_request() {
    let rows = ["3: 46.5 6.6 422.36 height=3 link=a.jpg link_2=b.jpg name=Pier", "5: 46.6 6.7 0"];
    file(None, GPX)
        .gives(&rows)
        .says("1 track point left out; --list trkpt")
        .mapping(|it| it.list = Some("trkpt".to_owned()))
        .gives(&["6: 1 2 19.21"])
        .says("2 waypoints left out");
    file(None, GPX.replace("wpt", "rtept")).fails_with(&["no waypoints", "--list rtept"]);
    file(None, "<gpx><wpt lat='x' lon='2'/></gpx>").gives(&["1! lat \"x\" is not a number"]);
}

#[test]
fn an_archive_is_read_however_it_is_packed_and_refused_if_it_is_cut_or_changed() {
    for (is_deflated, is_streamed) in [(true, true), (true, false), (false, true), (false, false)] {
        let files = [("files/", ""), ("files/a.png", "PK\x07\x08 image"), ("Doc.KML", KML)];
        let mut bytes = zip(&files, Packing { is_deflated, is_streamed });
        file(None, &bytes).gives(&KML_ROWS).says("left out: \"files/a.png\"");
        for length in (4..bytes.len()).step_by(7) {
            file(None, &bytes[..length]).fails_with(&["truncated or damaged"]);
        }
        let at = directory(&bytes)[0] - 36;
        bytes[at] ^= 1;
        file(None, &bytes).fails_with(&["truncated or damaged"]);
    }
}

#[test]
fn links_and_whatever_else_is_left_out_are_reported() {
    let link = |to| format!("<NetworkLink><Link><href>{to}</href></Link></NetworkLink>");
    let links = ["layers/a.kml", "../b.kml", "https://maps.example/c.kml"].map(link).concat();
    let main = format!("<kml><Document>{links}<GroundOverlay/></Document></kml>\n");
    let layer = format!(
        "\u{feff}<?xml version='1.0'?><kml>{}</kml>",
        point("<coordinates>2,1</coordinates>")
    );
    file(None, zip(&[("doc.kml", &*main), ("layers/a.kml", &layer), ("more.kmz", "")], USUAL))
        .gives(&["2: 1 2 0"])
        .says("themselves: \"../b.kml\", \"https://maps.example/c.kml\"")
        .says("1 GroundOverlay left out")
        .says("all KML files of the archive are read")
        .says("left out: more.kmz");
    file(None, main).gives(&[]).says("layers/a.kml");
}

#[test]
fn other_formats_get_advice_that_fits() {
    let command = "ogr2ogr -f GeoJSONSeq out.geojsonl";
    let archive = |name| file(None, zip(&[(name, "x")], USUAL));
    archive("trees.shp").fails_with(&[&format!("{command} '/vsizip/{{FILE}}'")]);
    archive("a/trees.shp").fails_with(&["'/vsizip/{FILE}/a'"]);
    archive("xl/workbook.xml").fails_with(&["spreadsheet", "save it as CSV"]);
    archive("a.csv").fails_with(&["unpack it", "a.csv"]);
    file(None, "SQLite format 3\0").fails_with(&[command]);
    file(None, "<?xml version='1.0'?><osm/>").fails_with(&[command]);
}

#[test]
fn damaged_xml_entities_and_deep_nesting_are_refused() {
    for length in KML.find("<Document").unwrap()..KML.trim_end().len() {
        file(None, &KML[..length]).fails_with(&["not XML"]);
    }
    kml("\n<a></b>").fails_with(&["line 2", "<a> is closed by </b>"]);
    file(None, "<!DOCTYPE kml [<!ENTITY a SYSTEM 'other.txt'>]><kml>&a;</kml>")
        .fails_with(&["declares XML entities"]);
    for outer in ["", "<Placemark>"] {
        kml(&format!("{outer}{}", "<Folder>".repeat(100_000)))
            .fails_with(&["more than 128 levels"]);
    }
}

#[test]
fn an_archive_that_inflates_to_gigabytes_is_refused() {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(format!("<kml>{}", " ".repeat(1 << 20)).as_bytes()).unwrap();
    encoder.flush().unwrap();
    let start = encoder.get_ref().len();
    encoder.write_all(&vec![b' '; 1 << 20]).unwrap();
    encoder.flush().unwrap();
    let (first, mebibyte) = encoder.get_ref().split_at(start);
    let packed = [first, &mebibyte.repeat(3 << 10)].concat();
    let cases = [
        ("doc.kml", 3 << 30, &packed[..], "inflates to more than 256 MiB"),
        ("doc.kml", 16 << 20, &packed[..16 << 10], "inflates to more than 200 times"),
        ("doc.kml", 100, &packed[..], "truncated or damaged"),
        ("a.png", 3 << 30, &packed[..], "without a KML file"),
    ];
    for (name, size, packed, problem) in cases {
        let mut bytes = zip(&[(name, packed)], STORED);
        // The directory now says that the file is deflated, and has this size.
        let entry = bytes.len() - 22 - name.len() - 46;
        bytes[entry + 10] = 8;
        bytes[entry + 24..][..4].copy_from_slice(&u32::to_le_bytes(size));
        file(None, bytes).fails_with(&[problem]);
    }
}

#[test]
fn archives_of_another_writer_are_read() {
    let seeds = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/seeds/zip")).unwrap();
    let read = |path| file(None, std::fs::read(path).unwrap()).read().unwrap().0;
    let rows = Vec::from_iter(seeds.map(|entry| read(entry.unwrap().path())));
    assert!(rows.len() == 4 && rows.iter().all(|it| !it.is_empty() && *it == rows[0]));
}

#[test]
fn the_digest_of_an_archive_is_that_of_its_kml_files_as_they_are_stored() {
    // More than is unpacked in memory.
    let second = format!("<kml><!--{}--></kml>", "x".repeat(5 << 20));
    let mut bytes = zip(&[("b.kml", KML), ("a.kml", &second)], STORED);
    let [first, last] = directory(&bytes)[..] else { panic!("there are two files") };
    bytes[first..2 * last - first].rotate_left(last - first);
    let digest = |file: File| file.gives(&KML_ROWS).read().unwrap().1.digest;
    assert_eq!(digest(file(None, bytes)), digest(file(None, format!("{KML}{second}"))));
}

#[test]
fn an_encrypted_file_and_a_repeated_name_are_refused() {
    let mut bytes = zip(&[("a.kml", "<kml/>"), ("b.kml", KML)], USUAL);
    let last = directory(&bytes)[1];
    bytes[last + 46] = b'a';
    file(None, &bytes).fails_with(&["several files of one name"]);
    bytes[last + 46] = b'b';
    bytes[last + 8] |= 1;
    file(None, &bytes).fails_with(&["b.kml in the ZIP archive is encrypted"]);
}

#[test]
fn an_archive_whose_files_differ_in_their_encodings_is_refused() {
    let latin = "<?xml version='1.0' encoding='ISO-8859-1'?><kml/>";
    let bytes = zip(&[("a.kml", latin), ("b.kml", KML)], USUAL);
    file(None, bytes).fails_with(&["differ in their encodings"]);
}

#[test]
fn heights_above_sea_level_get_the_geoid_height_of_the_file_the_flag_or_egm96() {
    let waypoint = |inner: &str| format!("<wpt lat='1' lon='2'>{inner}</wpt>\n");
    let known = waypoint("<geoidheight>-28.25</geoidheight><ele>100</ele>");
    let others = ["<ele>7</ele>", "<ele>8</ele><geoidheight>0</geoidheight>", ""].map(waypoint);
    let gpx = |inner: &str| file(None, format!("<gpx>{inner}</gpx>"));
    gpx(&known).gives(&["1: 1 2 71.75"]).says_nothing();
    let notices = gpx(&(known + &others.concat()))
        .gives(&["1: 1 2 71.75", "2: 1 2 23.21", "3: 1 2 24.21 geoidheight=0", "4: 1 2 0"])
        .mapping(|it| it.geoid_height_m = Some(0.0))
        .gives(&["1: 1 2 71.75", "2: 1 2 7", "3: 1 2 8 geoidheight=0", "4: 1 2 0"])
        .mapping(|it| it.geoid_height_m = Some(40.5))
        .gives(&["1: 1 2 71.75", "2: 1 2 47.5", "3: 1 2 48.5 geoidheight=0", "4: 1 2 0"])
        .read()
        .unwrap()
        .1
        .notices;
    assert!(!notices.concat().contains("sea level"), "{notices:?}");
    kml(&point("<coordinates>2,1,30</coordinates>"))
        .gives(&["1: 1 2 46.21"])
        .says_nothing()
        .mapping(|it| it.geoid_height_m = Some(-10.0))
        .gives(&["1: 1 2 20"])
        .says_nothing();
    // Points on either side of the equator, and one whose coordinates are exchanged.
    let at_sea_level = |place: &str| {
        point(&format!("<altitudeMode>absolute</altitudeMode><coordinates>{place},0</coordinates>"))
    };
    kml(&["-90.2208,38.6282", "-54.9789,-14.6212"].map(at_sea_level).concat())
        .gives(&["1: 38.6282 -90.2208 -31.63", "2: -14.6212 -54.9789 -2.97"]);
    kml(&at_sea_level("1,2")).mapping(|it| it.swaps_lat_lon = true).gives(&["1: 1 2 16.21"]);
    let table = file(None, "lat,lon,ele\n1,2,30\n").says_nothing();
    let digest = table.read().unwrap().1.digest;
    let table = table.mapping(|it| it.geoid_height_m = Some(5.0)).gives(&["2: 1 2 35"]);
    assert_ne!(table.read().unwrap().1.digest, digest, "it is another import");
}

#[test]
fn a_placemark_with_one_position_is_an_anchor() {
    let pin = "<Point><coordinates>2,1</coordinates></Point>";
    let line = "<LineString><coordinates>5,6 7,8</coordinates></LineString>";
    let model = |more: &str| {
        let place = "<latitude>3</latitude><longitude>4</longitude><altitude>9</altitude>";
        format!("<Model>{more}<Location>{place}</Location><Scale><x>2</x></Scale></Model>")
    };
    let all = |parts: &[&str]| format!("<MultiGeometry>{}</MultiGeometry>", parts.concat());
    let rows = [
        model(""),
        model("<altitudeMode>relativeToGround</altitudeMode>"),
        all(&[line, &all(&[line, pin])]),
        format!("{pin}{line}"),
        all(&[&model(""), line]),
        all(&[pin, pin, line]),
        all(&[line, line]),
        "<Model><Location><latitude>3</latitude></Location></Model>".to_owned(),
    ];
    kml(&rows.map(|row| format!("<Placemark>{row}</Placemark>\n")).concat())
        .gives(&[
            "1: 3 4 23.33",
            "2: 3 4 0 altitude_above_ground=9",
            "3: 1 2 0",
            "4: 1 2 0",
            "5: 3 4 23.33",
            "6! the geometry is a MULTIPOINT",
            "7! the geometry is a MULTIGEOMETRY",
            "8! the model's Location",
        ])
        .says("4 outlines left out beside a point (the first on line 3)");
}

#[test]
fn a_collection_with_one_point_is_an_anchor_after_a_conversion_too() {
    let feature = |parts: &str| {
        let geometry = format!(r#"{{"type": "GeometryCollection", "geometries": [{parts}]}}"#);
        format!("{{\"type\": \"Feature\", \"geometry\": {geometry}}}\n")
    };
    let (pin, area) = (r#"{"type": "Point", "coordinates": [2, 1, 3]}"#, r#"{"type": "Polygon"}"#);
    file(None, feature(&format!("{area}, {pin}")) + &feature(&format!("{pin}, {pin}")))
        .gives(&["1: 1 2 3", "2! the geometry is a GeometryCollection"])
        .says("1 outline left out");
    let area = "POLYGON ((0 0, 1 1, 0 1, 0 0))";
    let rows = [format!("{area}, POINT Z (2 1 3)"), area.into(), "POINT (2 1), POINT (4 3)".into()];
    let rows = rows.map(|parts| format!("a;GEOMETRYCOLLECTION ({parts})\n")).concat();
    file(None, format!("name;wkt\n{rows}"))
        .gives(&["2: 1 2 3 name=a", "3! is a GEOMETRYCOLLECTION", "4! is a GEOMETRYCOLLECTION"])
        .says("1 outline left out");
}

#[test]
fn addresses_must_be_geocoded_and_a_link_is_printed_whole() {
    let address = "<address>12 Quay Street</address>";
    let data =
        "<ExtendedData><Data name='Address'><value>3 Hill Road</value></Data></ExtendedData>";
    let rows = [address, &format!("{address}<Point><coordinates/></Point>"), data];
    let url = format!("https://maps.example/kml?id={}&layer=2", "x".repeat(1_500));
    let link = format!("<NetworkLink><Link><href><![CDATA[{url}]]></href></Link></NetworkLink>");
    let rows = rows.map(|row| format!("<Placemark>{row}</Placemark>\n")).concat();
    let read = kml(&(rows + &link)).says(&url).read().unwrap().0;
    assert_eq!(read.len(), 3);
    for problem in read.into_iter().map(|row| row.anchor.unwrap_err()) {
        assert!(problem.contains("address only") && problem.contains("geocode"), "{problem}");
        assert!(!problem.contains("--column") && !problem.contains("x_m"), "{problem}");
    }
    file(None, "name,address\nInn,1 Lane\n").fails_with(&["must be geocoded"]);
    file(None, r#"{"address": "1 Lane"}"#).gives(&["1! must be geocoded"]);
}
