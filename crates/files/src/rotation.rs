//! Recognizes a quaternion in four columns, and rotations that an import cannot use.
//!
//! A heading, Euler angles or a rotation in other axes are not converted: the file does not say which
//! axis of the anchor points forward.

use anchorhold_proto::v1;

use crate::names;
use crate::value::Value;

/// What may precede a quaternion's name, as a [`names::key`].
const OWNERS: [&str; 8] =
    ["", "pose", "posegeo", "poselocal", "geopose", "anchor", "transform", "enu"];
const QUATERNIONS: [&str; 12] = [
    "q",
    "quat",
    "quaternion",
    "orientation",
    "orient",
    "ori",
    "rotation",
    "rot",
    "orientationq",
    "orientationquaternion",
    "rotationq",
    "rotationquaternion",
];
const AXES: [char; 4] = ['x', 'y', 'z', 'w'];
/// Words that mark a rotation wherever they stand in a name.
const ROTATIONS: [&str; 9] =
    ["heading", "bearing", "azimut", "yaw", "rotation", "quat", "orientation", "euler", "angles"];
/// Words that do so only as the whole name, or with a unit.
const SHORT_ROTATIONS: [&str; 8] =
    ["hdg", "pitch", "roll", "rot", "kappa", "direction", "gpsimgdirection", "compass"];

/// An axis within so many degrees of up counts as pointing up.
const TILT_DEG_MAX: f64 = 35.0;

/// Whether a rotation to east-north-up leaves the anchor's y axis or its z axis pointing roughly up.
pub(crate) fn is_upright(v1::Quaternion { x, y, z, w }: v1::Quaternion) -> bool {
    // From the last row of the rotation matrix.
    let (y_up, z_up) = (2.0 * (y * z + w * x), 1.0 - 2.0 * (x * x + y * y));
    TILT_DEG_MAX.to_radians().cos() <= y_up.max(z_up)
}

/// The columns of x, y, z and w, if the names have all parts of exactly one quaternion.
pub(crate) fn quaternion_columns<'a>(
    names: impl Iterator<Item = (usize, &'a str)>,
) -> Option<[usize; 4]> {
    let mut parts = Vec::from_iter(names.filter_map(|(column, name)| Some((part(name)?, column))));
    parts.sort_unstable();
    let groups = parts.chunk_by(|one, next| one.0.0 == next.0.0);
    let mut whole = groups.filter(|group| group.iter().map(|it| it.0.1).eq(0..4));
    let only = whole.next().filter(|_| whole.next().is_none())?;
    Some(std::array::from_fn(|axis| only[axis].1))
}

/// The quaternion and the axis that a name such as `qx` or `orientation.w` stands for.
fn part(name: &str) -> Option<(String, usize)> {
    let key = names::key(name);
    // Our own list, flattened. Other programs number from w.
    if let Some(index) = key.strip_prefix("orientation").and_then(|rest| rest.parse().ok()) {
        return Some((String::new(), index));
    }
    AXES.into_iter().enumerate().find_map(|(axis, letter)| {
        let stem = key.strip_suffix(letter).or_else(|| key.strip_prefix(letter))?;
        let mut words = OWNERS.iter().filter_map(|owner| stem.strip_prefix(owner));
        words.any(|word| QUATERNIONS.contains(&word)).then(|| (stem.to_owned(), axis))
    })
}

/// Whether a name may hold a rotation, or a part of one. `all` are the record's names.
pub(crate) fn is_rotation(name: &str, all: &[String]) -> bool {
    let key = names::key(name);
    let mut rests = SHORT_ROTATIONS.iter().filter_map(|word| key.strip_prefix(word));
    // `q1` to `q4` are more often quarters or questions.
    let is_numbered = ["q0", "q1", "q2", "q3"].contains(&key.as_str())
        && all.iter().any(|other| ["q0", "q_0"].iter().any(|it| other.eq_ignore_ascii_case(it)));
    let is_something_else =
        ["accuracy", "error", "equat", "aquat"].iter().any(|it| key.contains(it));
    !is_something_else
        && (ROTATIONS.iter().any(|word| key.contains(word))
            || rests.any(|rest| ["", "deg", "degrees", "rad"].contains(&rest))
            || key
                .strip_suffix(AXES)
                .is_some_and(|stem| stem.ends_with('q') || stem.ends_with("rot"))
            || is_numbered
            || part(name).is_some())
}

/// Whether a value is numbers or a compass point, unlike the heading of a text.
pub(crate) fn is_angle(value: &Value<'_>) -> bool {
    let text = value.as_str().trim();
    let rest = text.trim_start_matches(['N', 'E', 'S', 'W', ' ']);
    let is_numeric = !rest.starts_with(char::is_alphabetic) && rest.contains(char::is_numeric);
    is_numeric || rest.is_empty() && (1..=3).contains(&text.len())
}
