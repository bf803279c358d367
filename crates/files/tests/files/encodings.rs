//! No encoding is guessed.

use anchorhold_files::encoding;
use anchorhold_proto::text::to_hex;

use crate::{csv, file, utf16};

const POLISH: &str = "lat,lon,name\n52.2,21,Warszawa\n51.8,19.5,Łódź\n";
const POLISH_ROWS: [&str; 2] = ["2: 52.2 21 0 name=Warszawa", "3: 51.8 19.5 0 name=Łódź"];
/// Each format, with `?` on line 2 where a name is.
const FORMATS: [&str; 5] = [
    "lat,lon,name\n1,2,?\n",
    "\n{\"lat\": 1, \"lon\": 2, \"name\": \"?\"}\n",
    "[\n{\"lat\": 1, \"lon\": 2, \"name\": \"?\"}]",
    "<gpx>\n<wpt lat='1' lon='2'><name>?</name></wpt></gpx>",
    "<kml>\n<Placemark><name>?</name><Point><coordinates>2,1</coordinates></Point></Placemark></kml>",
];

fn with_name(template: &str, name: &[u8]) -> Vec<u8> {
    let (before, after) = template.split_once('?').unwrap();
    [before.as_bytes(), name, after.as_bytes()].concat()
}

#[test]
fn utf8_and_marked_utf16_need_no_flag_and_a_mark_wins_over_it() {
    csv(POLISH).gives(&POLISH_ROWS);
    let marked = [
        format!("\u{feff}{POLISH}").into_bytes(),
        utf16(POLISH, u16::to_le_bytes, true),
        utf16(POLISH, u16::to_be_bytes, true),
    ];
    for bytes in marked {
        csv(bytes).gives(&POLISH_ROWS).encoding("cp1252").gives(&POLISH_ROWS);
    }
}

#[test]
fn a_polish_file_is_refused_until_its_encoding_is_named() {
    for line_end in ["\n", "\r\n", "\r"] {
        csv(encoding("windows-1250").unwrap().encode(&POLISH.replace('\n', line_end)).0)
            .fails_with(&["line 3 is not UTF-8 text", "--encoding", "windows-1250"])
            .encoding("windows-1250")
            .gives(&POLISH_ROWS);
    }
}

#[test]
fn utf16_without_a_mark_is_refused_until_it_is_named() {
    let units = [u16::to_le_bytes, u16::to_be_bytes];
    for (unit, label) in units.into_iter().zip(["utf-16le", "utf-16be"]) {
        for template in FORMATS {
            file(None, utf16(template, unit, false))
                .fails_with(&["line 1", "UTF-16 without a byte-order mark", label])
                .encoding(label)
                .gives(&["2: 1 2 0 name=?"]);
        }
        csv(utf16("名称,lat,lon\n門,1,2\n", unit, false)).fails_with(&["not UTF-8", "utf-16le"]);
    }
}

#[test]
fn bytes_of_another_encoding_refuse_the_file_or_with_a_named_encoding_their_row() {
    for template in FORMATS {
        file(None, with_name(template, b"a\xff"))
            .fails_with(&["line 2 is not UTF-8 text", "--encoding"])
            .encoding("utf-8")
            .gives(&["2! not UTF-8 text"])
            .encoding("shift_jis")
            .gives(&["2! not Shift_JIS text"]);
    }
    let marked = utf16("lat,lon,name\n1,2,a\n3,4,b", u16::to_le_bytes, true);
    for end in [&b"\x00\xd8"[..], b"c"] {
        csv([&marked, end].concat()).gives(&["2: 1 2 0 name=a", "3! not UTF-16LE text"]);
    }
    csv(b"lat,lon,name\n1,2,\xc5").fails_with(&["line 2 is not UTF-8 text"]);
}

#[test]
fn bad_bytes_in_a_name_above_the_rows_refuse_the_file() {
    let placemark = "<Placemark><Point><coordinates>2,1</coordinates></Point></Placemark>";
    let folder = format!("<kml><Folder>\n<name>?</name>{placemark}</Folder></kml>");
    let keyed = "{\"a\": {\n\"?\": {\"lat\": 1, \"lon\": 2}, \"b\": {\"lat\": 1, \"lon\": 2}}}";
    for (template, list) in [("\nlat,lon,?\n1,2,3\n", None), (&folder, None), (keyed, Some("a"))] {
        file(None, with_name(template, b"a\xff"))
            .mapping(|it| it.list = list.map(str::to_owned))
            .encoding("shift_jis")
            .fails_with(&["line 2 is not Shift_JIS text", "--encoding"]);
    }
}

#[test]
fn a_real_replacement_character_in_utf8_is_kept() {
    for template in FORMATS {
        let (text, rows) = (template.replace('?', "a\u{fffd}"), ["2: 1 2 0 name=a\u{fffd}"]);
        file(None, &text).gives(&rows).encoding("utf-8").gives(&rows);
        file(None, format!("\u{feff}{text}")).gives(&rows);
    }
}

#[test]
fn a_character_may_lie_across_two_chunks() {
    for shift in 0..4 {
        let name = "😀".repeat(1_000);
        let text =
            format!("lat,lon,name\n{}{}", " ".repeat(shift), format!("1,2,{name}\n").repeat(40));
        let rows = Vec::from_iter((2..42).map(|line| format!("{line}: 1 2 0 name={name}")));
        for bytes in [utf16(&text, u16::to_le_bytes, true), text.into_bytes()] {
            csv(bytes).gives(&Vec::from_iter(rows.iter().map(String::as_str)));
        }
    }
    // The decoder's U+FFFD takes three bytes, and the first chunk has 65,536.
    for length in 65_516..65_521 {
        let text = format!("lat,lon,name\n1,2,{}?\n", "x".repeat(length));
        csv(with_name(&text, b"\xff")).encoding("shift_jis").gives(&["2! not Shift_JIS text"]);
    }
}

#[test]
fn the_digest_of_a_file_whose_encoding_was_once_guessed_is_still_known() {
    let earlier = |label| {
        let survey = csv(b"lat,lon,name\n1,2,Caf\xe9\n").encoding(label).read().unwrap().1;
        survey.digest_without_encoding.map(|digest| to_hex(&digest))
    };
    // From a progress file of release 0.8.0.
    let digest = "1b613a655cc8e382d4ea54fde281f5d436c1abd250f483e95cc447c4cbf86768";
    assert_eq!(earlier("windows-1252").unwrap(), digest);
    assert_eq!(earlier("windows-1250"), None);
}
