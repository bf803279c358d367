//! The fields of an anchor, and the names that files give them.

/// What a name can stand for. Any other name is a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Latitude,
    Longitude,
    Height,
    /// A point as WKT or GeoJSON.
    Geometry,
    Space,
    X,
    Y,
    Z,
    Orientation,
    HorizontalAccuracy,
    VerticalAccuracy,
    Tags,
    Properties,
    ExpireTime,
    Creator,
    Quality,
    FeatureMap,
    Id,
    Alias,
    Audience,
    Links,
    /// Set by the cluster.
    OutputOnly,
}

/// How strong a name's claim to a field is; the strongest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// Named by `--column`.
    Given,
    /// Chosen by what else the file and the flags say.
    Implied,
    /// One of [`RESERVED`].
    Reserved,
    /// `height`, which is often that of an object.
    Height,
    /// A name that other programs use.
    Usual,
    /// A longer name with a word of another language in it.
    Partial,
    /// A height above sea level beside one above the ellipsoid, or the reverse with `--geoid-height`.
    OtherDatum,
}

/// The names that are fields in an export; `export` writes no property under one of them. The first of
/// each is the field's own. Exports of every release are read by this table, so it must not grow.
const RESERVED: &[(Field, &[&str])] = &[
    (Field::Latitude, &["latitude", "lat"]),
    (Field::Longitude, &["longitude", "lon", "lng"]),
    (Field::Height, &["height_m", "height"]),
    (Field::Space, &["space"]),
    (Field::X, &["x_m"]),
    (Field::Y, &["y_m"]),
    (Field::Z, &["z_m"]),
    (Field::Orientation, &["orientation"]),
    (Field::HorizontalAccuracy, &["horizontal_accuracy_m"]),
    (Field::VerticalAccuracy, &["vertical_accuracy_m"]),
    (Field::Tags, &["tags"]),
    (Field::Properties, &["properties"]),
    (Field::ExpireTime, &["expire_time"]),
    (Field::Creator, &["creator"]),
    (Field::Quality, &["quality"]),
    (Field::FeatureMap, &["feature_map"]),
    (Field::Id, &["id"]),
    (Field::OutputOnly, &["etag", "revision", "create_time", "update_time"]),
];

/// The fields that exports gained later. In an exported feature their names are ordinary properties.
pub(crate) const UNRESERVED: [(Field, &str); 3] =
    [(Field::Alias, "alias"), (Field::Audience, "audience"), (Field::Links, "links")];

/// The name of the alias in an exported GeoJSON feature, where `alias` is an ordinary property.
pub(crate) const FEATURE_ALIAS: &str = "anchorhold_alias";

/// The name of the audience there.
pub(crate) const FEATURE_AUDIENCE: &str = "anchorhold_audience";

/// The name of the links there.
pub(crate) const FEATURE_LINKS: &str = "anchorhold_links";

/// What people put between the words of a heading.
const WORD_GAPS: [char; 6] = [' ', '-', '(', ')', '[', ']'];
/// What may precede the name of a coordinate, as a [`key`].
const PREFIXES: [&str; 13] = [
    "",
    "position",
    "posegeo",
    "location",
    "geo",
    "gps",
    "coord",
    "coords",
    "coordinates",
    "center",
    "decimal",
    "stop",
    "wgs84",
];
const LATITUDES: [&str; 5] = ["latitude", "lat", "latitud", "latitudine", "breitengrad"];
const LONGITUDES: [&str; 7] =
    ["longitude", "lon", "lng", "long", "longitud", "longitudine", "längengrad"];
/// Latitude and longitude in Japanese, Chinese, Korean, Russian and Ukrainian, Dutch, German, the Nordic
/// languages, Polish, Czech and Turkish, as a [`key`]. Words that also mean width and length are not here.
#[rustfmt::skip]
const TRANSLATIONS: [(Field, &[&str]); 2] = [
    (Field::Latitude, &[
        "緯度", "纬度", "北緯", "北纬", "위도", "широта", "breedtegraad", "noorderbreedte",
        "geografischebreite", "geographischebreite", "breddgrad", "breddegrad", "leveysaste",
        "szerokośćgeograficzna", "zeměpisnášířka", "enlem",
    ]),
    (Field::Longitude, &[
        "経度", "经度", "經度", "東経", "东经", "東經", "경도", "долгота", "довгота", "lengtegraad",
        "oosterlengte", "geografischelänge", "geographischelänge", "längdgrad", "lengdegrad",
        "længdegrad", "pituusaste", "długośćgeograficzna", "zeměpisnádélka", "boylam",
    ]),
];
const HEIGHTS: [&str; 6] = ["height", "altitude", "alt", "elevation", "elev", "ele"];
/// Words that mean a height only beside one of [`ELLIPSOIDS`].
const OTHER_HEIGHTS: [&str; 8] = ["h", "ht", "hgt", "z", "höhe", "hoehe", "hauteur", "altura"];
#[rustfmt::skip]
const ELLIPSOIDS: [&str; 15] = [
    "ellipsoid", "ellipsoidal", "ellipse", "elliptical", "ellips", "ellip", "ell", "hae", "wgs84", "grs80",
    "ellipsoidische", "ellipsoidale", "ellipsoïdale", "elipsoidal", "elipsoid",
];
/// What else may stand in the name of a height above the ellipsoid.
const FILLERS: [&str; 10] =
    ["above", "over", "the", "in", "gnss", "point", "global", "nad", "etrs", "itrf"];
/// Bytes of such a name's [`key`], at most. It bounds the search for its words.
const ELLIPSOIDAL_BYTES_MAX: usize = 40;
const DEGREES: [&str; 7] = ["", "deg", "degrees", "dd", "decimal", "decimaldegrees", "wgs84"];
const METERS: [&str; 7] = ["", "m", "meter", "metre", "meters", "metres", "inm"];
const FEET: [&str; 4] = ["ft", "feet", "inft", "infeet"];

impl Field {
    /// How many there are.
    pub(crate) const COUNT: usize = Self::OutputOnly as usize + 1;
    /// The coordinates of a position on Earth.
    pub(crate) const DEGREES: [Self; 2] = [Self::Latitude, Self::Longitude];

    /// The field that `--column FIELD=` means.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let unreserved = || UNRESERVED.iter().find(|it| it.1.eq_ignore_ascii_case(name));
        claim(name).map(|(field, _)| field).or_else(|| unreserved().map(|(field, _)| *field))
    }

    /// Its own name.
    pub(crate) fn name(self) -> &'static str {
        let found = RESERVED.iter().find(|(field, _)| *field == self);
        let unreserved = UNRESERVED.iter().find(|(field, _)| *field == self);
        found.map_or(unreserved.map_or("geometry", |(_, name)| name), |(_, names)| names[0])
    }
}

/// The field that a name stands for in an export. Case and what stands between the words do not count:
/// `Height (m)` is `height_m`.
pub(crate) fn reserved(name: &str) -> Option<Field> {
    let named = |name: &str| {
        let is_it = |names: &[&str]| names.iter().any(|it| it.eq_ignore_ascii_case(name));
        RESERVED.iter().find(|(_, names)| is_it(names)).map(|(field, _)| *field)
    };
    if !name.contains(WORD_GAPS) {
        return named(name);
    }
    let words: Vec<_> = name.split(WORD_GAPS).filter(|word| !word.is_empty()).collect();
    // `export` does not spell these so: `Create Time` is the user's own.
    named(&words.join("_")).filter(|field| !matches!(field, Field::Id | Field::OutputOnly))
}

/// The field that a name stands for in any file, if no other name has a stronger claim.
pub(crate) fn claim(name: &str) -> Option<(Field, Rank)> {
    if let Some(field) = reserved(name) {
        let is_bare = field == Field::Height && key(name) == "height";
        return Some((field, if is_bare { Rank::Height } else { Rank::Reserved }));
    }
    let key = key(name);
    let field = match key.as_str() {
        "positionh" => Field::Height,
        "geometry" | "wkt" | "geom" | "thegeom" => Field::Geometry,
        "poselocalspace" => Field::Space,
        "xm" | "poselocalxm" => Field::X,
        "ym" | "poselocalym" => Field::Y,
        "zm" | "poselocalzm" => Field::Z,
        "quaternion" | "posegeoorientation" | "poselocalorientation" => Field::Orientation,
        "horizontalaccuracym" | "accuracyhorizontalm" | "horizontalm" => Field::HorizontalAccuracy,
        "verticalaccuracym" | "accuracyverticalm" | "verticalm" => Field::VerticalAccuracy,
        "expiretime" => Field::ExpireTime,
        "featuremap" => Field::FeatureMap,
        _ if name == "createTime" || name == "updateTime" => Field::OutputOnly,
        _ if is_one_of(&key, &LATITUDES, &DEGREES) => Field::Latitude,
        _ if is_one_of(&key, &LONGITUDES, &DEGREES) => Field::Longitude,
        _ if is_one_of(&key, &HEIGHTS, &METERS) || is_ellipsoidal_in(&key, &METERS) => {
            Field::Height
        }
        _ => return None,
    };
    Some((field, Rank::Usual))
}

/// The coordinate that a name stands for in another language, such as `緯度` or `위도(WGS84)`.
pub(crate) fn translated(name: &str) -> Option<(Field, Rank)> {
    let key = key(name);
    let has = |words: &[&str]| words.iter().any(|word| key.contains(word));
    let mut found = TRANSLATIONS.iter().filter(|(_, words)| has(words));
    let (field, words) = found.next().filter(|_| found.next().is_none())?;
    Some((*field, if words.contains(&key.as_str()) { Rank::Usual } else { Rank::Partial }))
}

/// The coordinate that comes first in a pair, if its name says so, as `latlng` and `coords_yx` do.
pub(crate) fn first_of_pair(name: &str) -> Option<Field> {
    let spellings = [("itude", ""), ("long", "lon"), ("lng", "lon"), ("and", "")];
    let key = spellings.iter().fold(key(name), |key, (long, short)| key.replace(long, short));
    let has_word =
        |word| name.split(|it: char| !it.is_alphanumeric()).any(|it| it.eq_ignore_ascii_case(word));
    match (key.contains("latlon") || has_word("yx"), key.contains("lonlat") || has_word("xy")) {
        (true, false) => Some(Field::Latitude),
        (false, true) => Some(Field::Longitude),
        (true, true) | (false, false) => None,
    }
}

/// Whether a name is `alias`. Many files mean a nickname by it, so it is a field only in an export.
pub(crate) fn is_alias(name: &str) -> bool {
    name.eq_ignore_ascii_case("alias")
}

/// Whether a name is that of a postal address.
pub(crate) fn is_address(name: &str) -> bool {
    ["address", "streetaddress", "fulladdress", "addressline"].contains(&key(name).as_str())
}

/// Whether these are the names of an export that may have lost its other columns.
pub(crate) fn has_etag_and_alias<'a>(mut names: impl Iterator<Item = &'a str> + Clone) -> bool {
    names.clone().any(|name| name.eq_ignore_ascii_case("etag"))
        && names.any(|name| is_alias(name) || name == FEATURE_ALIAS)
}

/// Whether a name may stand for one of these fields.
pub(crate) fn gives(name: &str, fields: &[Field]) -> bool {
    claim(name).is_some_and(|(field, _)| fields.contains(&field))
}

/// Whether a name is that of a height in feet.
pub(crate) fn is_height_in_feet(name: &str) -> bool {
    name.contains(['f', 'F']) && {
        let key = key(name);
        is_one_of(&key, &HEIGHTS, &FEET) || is_ellipsoidal_in(&key, &FEET)
    }
}

/// Whether a name says that it is a height above the ellipsoid, such as `HAE` or `Ellip. Ht (ft)`.
pub(crate) fn is_ellipsoidal(name: &str) -> bool {
    let key = key(name);
    is_ellipsoidal_in(&key, &METERS) || is_ellipsoidal_in(&key, &FEET)
}

/// As [`is_ellipsoidal`], also with unknown words, as in `Ellipsoid Ht (US ft)`.
pub(crate) fn may_be_ellipsoidal(name: &str) -> bool {
    let key = key(name);
    let has = |words: &[&str]| words.iter().any(|word| key.contains(word));
    let is_other = has(&["rms", "err", "acc", "sigma", "std", "base"]);
    is_ellipsoidal(name) || has(&["ellip"]) && has(&["ht", "alt", "elev"]) && !is_other
}

fn is_ellipsoidal_in(key: &str, units: &[&str]) -> bool {
    let mut stems = units.iter().filter_map(|unit| key.strip_suffix(unit));
    key.len() <= ELLIPSOIDAL_BYTES_MAX
        && ELLIPSOIDS.iter().any(|word| key.contains(word))
        && stems.any(|stem| has_height_and_ellipsoid(stem, false, false))
}

/// Whether `rest` consists of known words, with one for a height and one for the ellipsoid among them
/// or before them.
fn has_height_and_ellipsoid(rest: &str, has_height: bool, has_ellipsoid: bool) -> bool {
    // The year of a datum, as in `NAD83(2011)`.
    let rest = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    if rest.is_empty() {
        return has_height && has_ellipsoid;
    }
    let heights = || HEIGHTS.iter().chain(&OTHER_HEIGHTS);
    let mut words = heights().chain(&ELLIPSOIDS).chain(&FILLERS).chain(&PREFIXES[1..]);
    words.any(|word| {
        rest.strip_prefix(word).is_some_and(|rest| {
            let has_height = has_height || *word == "hae" || heights().any(|it| it == word);
            has_height_and_ellipsoid(rest, has_height, has_ellipsoid || ELLIPSOIDS.contains(word))
        })
    })
}

/// Whether a name ends in a word for feet.
pub(crate) fn says_feet(name: &str) -> bool {
    let last = name.rsplit(|it: char| !it.is_alphanumeric()).find(|word| !word.is_empty());
    is_height_in_feet(name) || last.is_some_and(|word| FEET.contains(&key(word).as_str()))
}

/// A name's letters and digits, in lower case.
pub(crate) fn key(name: &str) -> String {
    name.chars().filter(|it| it.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn is_one_of(key: &str, words: &[&str], units: &[&str]) -> bool {
    let stems = PREFIXES.iter().filter_map(|prefix| key.strip_prefix(prefix));
    let mut rests = stems.flat_map(|stem| words.iter().filter_map(|word| stem.strip_prefix(word)));
    rests.any(|rest| units.contains(&rest))
}

/// Whether a name is that of an audience. In an exported feature, `audience` is a property.
pub(crate) fn is_audience(name: &str, is_exported_feature: bool) -> bool {
    name == FEATURE_AUDIENCE
        || !is_exported_feature && ["audience", "audiences"].contains(&key(name).as_str())
}
