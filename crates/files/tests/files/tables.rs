//! CSV as spreadsheets and people write it.

use std::path::Path;

use anchorhold_files::{DecimalMark, FileFormat};

use crate::{csv, gzip};

#[test]
fn the_delimiter_is_the_one_under_which_the_header_names_a_position() {
    let texts = [
        "name;lat;lon\na, b;1;2\n",
        "name\tlat\tlon\na, b\t1\t2\n",
        "name|lat|lon\na, b|1|2\n",
        "name;\"x, y, z, w, v\";lat;lon\na, b;;1;2\n",
        "name,x;y;z;w;v,lat,lon\n\"a, b\",,1,2\n",
        "lat, name, lon\n1, \"a, b\" , 2\n\u{1a}",
    ];
    for text in texts {
        csv(text).gives(&["2: 1 2 0 name=a, b"]);
    }
}

#[test]
fn lines_above_the_header_are_skipped_with_a_notice_unless_they_are_rows() {
    csv("sep=;\nlat;lon;ele\n1;2;3\n").gives(&["3: 1 2 3"]).says_nothing();
    let titles = [
        "Trees;;\n;;\n",
        "# name, lat, lon\n# more\n",
        "Date,2027\n\"A title\n",
        "By lat, lon\n\n",
    ];
    for title in titles {
        csv(format!("{title}name;lat;lon\nOak;1;2\n")).gives(&["4: 1 2 0 name=Oak"]).says("line 3");
    }
    csv("3,4\nlat,lon\n1,2\n").fails_with(&["line 1 looks like a row"]);
    csv("lat,lon,\"Height\n(m)\"\n1,2,3\n").gives(&["3: 1 2 3"]);
}

#[test]
fn a_header_must_name_a_position_and_each_column_once() {
    csv("").fails_with(&["the file is empty"]);
    csv("a;b\n1;2\n").fails_with(&["the columns are a, b.", "--column latitude=NAME"]);
    csv("Oak\t1\t2\n")
        .fails_with(&["--header"])
        .dialect(|it| it.header = Some("name,lat,lon".to_owned()))
        .gives(&["1: 1 2 0 name=Oak"]);
    csv("lat,lon,a,a\n1,2,x,y\n")
        .fails_with(&["two columns are named \"a\"", "--number-duplicates"])
        .dialect(|it| it.number_duplicates = true)
        .gives(&["2: 1 2 0 a=x a_4=y"]);
    csv(",lat,lon\n0,1,2\n").gives(&["2: 1 2 0 column_1=0"]);
}

#[test]
fn a_row_of_another_shape_is_bad_and_the_next_is_read() {
    let text =
        "lat,lon,a,,\n,,,\n1,2\n1,2,x,y\n1,2,x,,,y\n1,2,\"Big\" Ben\nlat,lon,a\n# note\n1,2,x\n";
    let rest = ["4! no name", "5! needs quotes", "6! --plain-quotes", "7! repeats the header"];
    let rows = |first, comment| [&[first][..], &rest, &[comment, "9: 1 2 0 a=x"]].concat();
    csv(text)
        .gives(&rows("3! 2 columns, the header has 5; if only empty cells", "8! comments"))
        .dialect(|it| it.ragged_rows = true)
        .gives(&rows("3: 1 2 0", "8! not a number"));
}

#[test]
fn rows_of_units_and_of_totals_are_bad() {
    csv("a,lat,lon\n,deg,deg\nTotal,1,2\nB,3,4\nTotal,4,6\n").gives(&[
        "2! row of units",
        "3: 1 2 0 a=Total",
        "4: 3 4 0 a=B",
        "5! totals",
    ]);
}

#[test]
fn a_mark_before_three_digits_follows_the_other_numbers_or_the_flag() {
    csv("lat;lon;ele\n1;2;1,234\n1,5;2;3\n").gives(&["2: 1 2 1.234", "3: 1.5 2 3"]);
    csv("lat;lon;ele\n1.5;2;1.234\n").gives(&["2: 1.5 2 1.234"]);
    csv("lat;lon;ele\n1;2;1,234\n").gives(&["2! --decimal-mark"]);
    csv("lat;lon;ele\n48,208;2;1.234\n")
        .gives(&["2! --decimal-mark"])
        .mapping(|it| it.decimal_mark = Some(DecimalMark::Comma))
        .gives(&["2: 48.208 2 1234"]);
    csv("lat,lon,ele\n1.5,2,\"1,234\"\n")
        .gives(&["2! --decimal-mark"])
        .mapping(|it| it.decimal_mark = Some(DecimalMark::Point))
        .gives(&["2: 1.5 2 1234"]);
}

#[test]
fn the_encoding_is_that_of_the_whole_file() {
    let mut late = format!("lat,lon,a\n{}", "1,2,x\n".repeat(20_000)).into_bytes();
    late.extend(b"1,2,\x80\n");
    let late = csv(late).fails_with(&["line 20002 is not UTF-8"]).encoding("windows-1252");
    let last = late.read().unwrap().0.pop().unwrap();
    assert_eq!(last.anchor.unwrap().properties["a"], "€");
    let german = csv(b"lat,lon,H\xf6he\n1,2,3\n").encoding("windows-1252");
    german.column("height_m", "Höhe").gives(&["2: 1 2 3"]);
    csv(b"lat,lon,a\n1,2,\xc3\xa9\n1,2,\xe9\n")
        .fails_with(&["line 3 is not UTF-8"])
        .encoding("utf-8")
        .gives(&["2: 1 2 0 a=é", "3! not UTF-8"]);
}

#[test]
fn what_is_no_table_is_named() {
    csv(b"PK\x03\x04").fails_with(&[".xlsx", "save it as CSV"]);
    csv("<!DOCTYPE html>").fails_with(&["web page"]);
    csv("<?xml version").fails_with(&["ogr2ogr"]);
    csv("[{\"a\": 1}]").fails_with(&["JSON", "--format"]);
}

#[test]
fn gzip_that_is_cut_anywhere_fails_with() {
    let packed = gzip(b"lat,lon\n1,2\n3,4\n");
    for length in 2..packed.len() {
        csv(&packed[..length]).fails_with(&["gzip", "truncated"]);
    }
}

#[test]
fn the_format_is_told_by_the_name() {
    let of = |name| FileFormat::of(Path::new(name));
    assert_eq!((of("a.CSV"), of("a.tsv.gz")), (Some(FileFormat::Csv), Some(FileFormat::Tsv)));
    assert_eq!(
        (of("a.json"), of("a.jsonl")),
        (Some(FileFormat::Geojson), Some(FileFormat::Ndjson))
    );
    assert_eq!([of("a.xlsx"), of("a.gz"), of("-")], [None; 3]);
}

#[test]
fn without_a_header_the_delimiter_that_gives_a_position_wins() {
    for (text, row) in [
        ("Gate;6,6012;46,5034\n", "1: 46.5034 6.6012 0 name=Gate"),
        ("Gate\t6,601\t46,503\n", "1: 46.503 6.601 0 name=Gate"),
        ("a;b;c,6.5,46.5\n", "1: 46.5 6.5 0 name=a;b;c"),
    ] {
        csv(text).dialect(|it| it.header = Some("name,lon,lat".into())).gives(&[row]);
    }
}

#[test]
fn a_message_shows_names_so_that_they_can_be_copied() {
    for [north, east] in [
        ["अक्षांश", "देशांतर"],
        ["เส้นรุ้ง", "เส้นแวง"],
        ["அட்சரேகை", "தீர்க்கரேகை"],
        ["عرض\u{200c}ها", "e\u{301}'s"],
    ] {
        csv(format!("{north},{east}\n1,2\n"))
            .fails_with(&[north, east])
            .column("latitude", north)
            .column("longitude", east)
            .gives(&["2: 1 2 0"]);
    }
    csv("a\u{202e}b,c\u{1b}d,e\u{2066}\\\n1,2,3\n")
        .fails_with(&[r#""a\u{202e}b", "c\u{1b}d", "e\u{2066}\\""#]);
}
