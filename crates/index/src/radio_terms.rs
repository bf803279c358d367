//! What a search by radio compares: radio ids in one spelling, and the targets of links.

use std::borrow::Cow;
use std::collections::BTreeSet;

use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::limits::RADIO_TAG_PREFIX;

const WIFI_PREFIX: &str = "radio:wifi:";

/// The term of the anchors that link to `target`. No radio id has its prefix.
pub fn link_term(target: AnchorId) -> String {
    format!("link:{target}")
}

/// The terms by which an anchor is found.
pub(crate) fn terms_of(anchor: &Anchor) -> BTreeSet<Cow<'_, str>> {
    let ids = anchor.tags.iter().filter(|tag| tag.starts_with(RADIO_TAG_PREFIX));
    let links = anchor.links.iter().map(|link| link_term(link.target).into());
    ids.map(term).chain(links).collect()
}

/// An id with its BSSID, if it has one, as twelve small digits with colons. iOS drops the leading zero of each
/// byte, and others write capitals, hyphens or dots.
pub(crate) fn term(id: &str) -> Cow<'_, str> {
    let Some(address) = id.strip_prefix(WIFI_PREFIX) else { return id.into() };
    let groups: Vec<&str> = address.split([':', '-', '.', ' ', '_']).collect();
    let width = 12 / groups.len();
    let fits = |group: &&str| {
        (group.len() == width || width == 2 && group.len() == 1)
            && group.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    if ![1, 2, 3, 6].contains(&groups.len()) || !groups.iter().all(fits) {
        return id.into();
    }
    let digits = groups
        .iter()
        .flat_map(|group| std::iter::repeat_n('0', width - group.len()).chain(group.chars()));
    let mut term = WIFI_PREFIX.to_owned();
    for (at, digit) in digits.enumerate() {
        term.extend((0 < at && at % 2 == 0).then_some(':'));
        term.push(digit.to_ascii_lowercase());
    }
    term.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bssid_has_one_term_however_it_is_spelled() {
        let spellings = [
            "3c:7:54:a:9e:1",
            "3C-07-54-0A-9E-01",
            "3c07.540a.9e01",
            "3c0754-0a9e01",
            "3C07540A9E01",
        ];
        for address in spellings {
            assert_eq!(term(&format!("radio:wifi:{address}")), "radio:wifi:3c:07:54:0a:9e:01");
        }
        for other in
            ["wifi:Cafe", "wifi:3c:7:54:a:9e", "wifi:3c::54:a:9e:1", "wifi:", "ble:3C:7:54:a:9e:1"]
        {
            let id = format!("radio:{other}");
            assert_eq!(term(&id), id);
        }
    }
}
