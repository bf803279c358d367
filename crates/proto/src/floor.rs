//! The floors of a building, which an anchor states in tags such as `floor:3`.
//!
//! Like floors fit each other's maps, and no test of an image tells them apart. So the user names the floor.
//! Names are compared trimmed and in lower case. An anchor with several such tags is on each of those floors.

use crate::FieldError;
use crate::limits::TAG_BYTES_MAX;

/// How a tag begins that names a floor. Its case does not matter.
pub const FLOOR_TAG_PREFIX: &str = "floor:";
/// Bytes of a floor's name, at most.
pub const FLOOR_BYTES_MAX: usize = TAG_BYTES_MAX - FLOOR_TAG_PREFIX.len();

/// A floor's name as it is stored and compared.
///
/// # Errors
/// On the field `floor`, if the name is blank, is too long for a tag, or is a tag itself.
pub fn floor_name(given: &str) -> Result<String, FieldError> {
    let name = given.trim().to_lowercase();
    if name.is_empty() || FLOOR_BYTES_MAX < name.len() || name.starts_with(FLOOR_TAG_PREFIX) {
        let problem = format_args!(
            "must be a name such as \"3\", of 1 to {FLOOR_BYTES_MAX} bytes and without \
             `{FLOOR_TAG_PREFIX}`"
        );
        return Err(FieldError::invalid("floor", problem));
    }
    Ok(name)
}

/// The floors that these tags name.
pub fn floors_of(tags: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    tags.into_iter().filter_map(|tag| floor_of(tag.as_ref())).collect()
}

fn floor_of(tag: &str) -> Option<String> {
    let (prefix, name) = tag.split_at_checked(FLOOR_TAG_PREFIX.len())?;
    let is_floor = prefix.eq_ignore_ascii_case(FLOOR_TAG_PREFIX) && !name.trim().is_empty();
    is_floor.then(|| name.trim().to_lowercase())
}

/// Whether an anchor with these tags has no floor, or is on one of the `named`.
pub fn fits_floor(tags: impl IntoIterator<Item = impl AsRef<str>>, named: &[String]) -> bool {
    let floors = floors_of(tags);
    floors.is_empty() || floors.iter().any(|floor| named.contains(floor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_trimmed_and_put_in_lower_case_and_must_fit_a_tag() {
        assert_eq!(floor_name(" B1\n").unwrap(), "b1");
        assert!(floor_name(&"x".repeat(58)).is_ok());
        for bad in ["", " ", "Floor:3", &"x".repeat(59)] {
            assert!(floor_name(bad).unwrap_err().to_string().contains("such as \"3\""), "{bad}");
        }
    }

    #[test]
    fn tags_name_floors_in_any_case() {
        let tags = ["floor:3", "Floor: ÜG ", "floor:", "floors:4", "flooré", "x"].map(String::from);
        assert_eq!(floors_of(&tags), ["3", "üg"]);
        assert!(fits_floor(&tags, &["üg".to_owned()]));
        assert!(!fits_floor(&tags, &["4".to_owned()]));
        assert!(!fits_floor(&tags, &[]));
        assert!(fits_floor(&tags[2..], &[]));
    }
}
