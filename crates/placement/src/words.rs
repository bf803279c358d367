//! Counts and lists in messages for administrators.

use std::fmt::Display;

/// Items that a list names, at most.
const LISTED_MAX: usize = 10;

/// A number and a regular noun: `1 shard`, `3 shards`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A size that is rounded up, so that it suffices: `31.5 MiB`, `2.1 GiB`.
pub fn size(bytes: u64) -> String {
    let (shift, unit) = if bytes < 1 << 30 { (20, "MiB") } else { (30, "GiB") };
    let tenths = (u128::from(bytes) * 10).div_ceil(1 << shift);
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

/// The first few of `total` items: `s1, s2`, or `s1, s2 and 7 more`.
pub fn list<T: Display>(items: &[T], total: u64) -> String {
    let named: Vec<String> = items.iter().take(LISTED_MAX).map(ToString::to_string).collect();
    match total.saturating_sub(named.len() as u64) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// A count with those of its items that are known: `3 shards (s1, s2, s3)`, or `3 shards`.
pub fn counted<T: Display>(total: u64, noun: &str, items: &[T]) -> String {
    if items.is_empty() {
        return count(total, noun);
    }
    format!("{} ({})", count(total, noun), list(items, total))
}

/// Items as the subject of a verb, which is given in the singular and in the plural: `n2 is down`,
/// `n2, n3 are down`.
pub fn subject<T: Display>(items: &[T], one: &str, several: &str) -> String {
    let verb = if items.len() == 1 { one } else { several };
    format!("{} {verb}", list(items, items.len() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_rounded_up() {
        assert_eq!([1, 63 << 19, (1 << 30) + 1].map(size), ["0.1 MiB", "31.5 MiB", "1.1 GiB"]);
    }

    #[test]
    fn a_count_agrees_with_its_noun_and_its_list() {
        assert_eq!(counted(1, "shard", &["s1"]), "1 shard (s1)");
        assert_eq!(counted::<u8>(3, "shard", &[]), "3 shards");
        assert_eq!(counted(5, "shard", &["s1", "s2"]), "5 shards (s1, s2 and 3 more)");
        let many: Vec<u8> = (1..=12).collect();
        assert_eq!(subject(&many, "is", "are"), "1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 2 more are");
        assert_eq!(subject(&["n2"], "is", "are"), "n2 is");
    }
}
