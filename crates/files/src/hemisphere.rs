//! Recognizes the columns that give the signs of unsigned degrees, and their letters and words.
//!
//! Not here: applying them to a row (`anchor::signs`).

use crate::names::{self, Field};

/// What marks such a column beside a coordinate's name, as a [`names::key`].
#[rustfmt::skip]
const MARKS: [&str; 16] = [
    "hemisphere", "hemisph", "hemis", "hemi", "hem", "h", "reference", "ref", "direction", "dir",
    "indicator", "ind", "cardinal", "sign", "of", "gps",
];
const NORTH_SOUTH: [&str; 6] = ["ns", "sn", "nors", "northsouth", "southnorth", "northorsouth"];
const EAST_WEST: [&str; 7] = ["ew", "we", "eorw", "ow", "eastwest", "westeast", "eastorwest"];
/// Such words in one name, at most.
const WORDS_MAX: usize = 3;

/// A coordinate, and whether it is negative.
pub(crate) type Side = (Field, bool);

#[rustfmt::skip]
const SIDES: [(Side, &[&str]); 4] = [
    ((Field::Latitude, false), &["n", "north", "northern", "nord", "norte", "noord", "北", "北纬", "北緯"]),
    ((Field::Latitude, true), &["s", "south", "southern", "süd", "sud", "sur", "sul", "zuid", "南", "南纬", "南緯"]),
    ((Field::Longitude, false), &["e", "east", "eastern", "ost", "est", "este", "leste", "oost", "东", "東", "东经", "東経"]),
    ((Field::Longitude, true), &["w", "west", "western", "ouest", "oeste", "ovest", "西", "西经", "西経"]),
];

/// The columns that may hold a hemisphere, each with its coordinate unless it may be of either.
/// `coordinates` are the columns of the latitude and the longitude.
pub(crate) fn columns(names: &[String], coordinates: [usize; 2]) -> Vec<(usize, Option<Field>)> {
    let keys = Vec::from_iter(names.iter().map(|name| names::key(name)));
    // As in `lat,dir,lon,dir_2`. A single `direction` is a heading.
    let is_paired = coordinates
        .iter()
        .all(|column| keys.get(column + 1).is_some_and(|key| MARKS.contains(&without_number(key))));
    let axes = [
        (Field::Latitude, coordinates[0], NORTH_SOUTH.as_slice()),
        (Field::Longitude, coordinates[1], EAST_WEST.as_slice()),
    ];
    let mut found: Vec<(usize, Option<Field>)> = Vec::new();
    for (column, key) in keys.iter().enumerate() {
        let axis = axes.into_iter().find(|&(field, own, letters)| {
            // If the rest is the name of another column, the hemisphere belongs to that one.
            let is_coordinate = |rest: &str| {
                rest == keys[own]
                    || letters.contains(&rest)
                    || names::gives(rest, &[field]) && !keys.iter().any(|other| other == rest)
            };
            is_paired && column == own + 1
                || letters.contains(&key.as_str())
                || is_marked(key, letters, &is_coordinate, WORDS_MAX)
        });
        if axis.is_some() || ["hemisphere", "hemispheres", "hemi"].contains(&without_number(key)) {
            found.push((column, axis.map(|(field, ..)| field)));
        }
    }
    // Alone, these are more often something else, such as a serial number.
    if found.len() == 1 && ["sn", "we", "ow"].contains(&keys[found[0].0].as_str()) {
        found.clear();
    }
    found
}

fn without_number(key: &str) -> &str {
    key.trim_end_matches(|it: char| it.is_ascii_digit())
}

/// Whether a key is a coordinate's name with 1 to `words` marks or `letters` around it.
fn is_marked(
    key: &str,
    letters: &[&str],
    is_coordinate: &dyn Fn(&str) -> bool,
    words: usize,
) -> bool {
    let marks = letters.iter().chain(&MARKS).copied();
    let mut rests =
        marks.flat_map(|mark| [key.strip_suffix(mark), key.strip_prefix(mark)]).flatten();
    0 < words
        && rests
            .any(|rest| is_coordinate(rest) || is_marked(rest, letters, is_coordinate, words - 1))
}

/// The sides that a value such as `S`, `West longitude` or `SW` names. Empty for any other value.
pub(crate) fn sides(text: &str) -> Vec<Side> {
    let key = names::key(text);
    let mut stems =
        ["hemisphere", "latitude", "longitude"].into_iter().filter_map(|it| key.strip_suffix(it));
    let stem = stems.next().unwrap_or(key.as_str());
    let side = |word: &str| SIDES.iter().find(|it| it.1.contains(&word)).map(|it| it.0);
    if let Some(only) = side(stem) {
        return vec![only];
    }
    let mut pairs =
        stem.char_indices().filter_map(|(at, _)| side(&stem[..at]).zip(side(&stem[at..])));
    let pair = pairs.find(|(first, second)| first.0 != second.0);
    pair.map(|(first, second)| vec![first, second]).unwrap_or_default()
}
