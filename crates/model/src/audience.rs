//! Who may see an anchor.
//!
//! An anchor with an audience is *restricted*. [`Viewer::sees`] is the one function that decides
//! whether a token sees it: every read, search, watch and write of a token ends there. API keys have no
//! viewer, and see everything.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Anchor;

/// The entry of an audience that adds nobody to the creator.
pub const CREATOR_ENTRY: &str = "creator";
/// What precedes a group's name in an audience.
pub const GROUP_PREFIX: &str = "group:";

/// The holder of a token. The default is nobody, who sees only unrestricted anchors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Viewer {
    /// The token's subject.
    pub subject: String,
    /// The names of its groups.
    pub groups: BTreeSet<String>,
}

impl Viewer {
    /// Whether the anchor exists for this viewer.
    pub fn sees(&self, anchor: &Anchor) -> bool {
        let mut groups = anchor.audience.iter().filter_map(|it| it.strip_prefix(GROUP_PREFIX));
        anchor.audience.is_empty()
            || self.has_created(anchor)
            || groups.any(|group| self.groups.contains(group))
    }

    /// Whether the subject is the anchor's creator.
    pub fn has_created(&self, anchor: &Anchor) -> bool {
        !self.subject.is_empty() && self.subject == anchor.creator
    }

    /// Whether it is the default.
    pub fn is_nobody(&self) -> bool {
        self.subject.is_empty() && self.groups.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_restricted_anchor_is_seen_by_its_creator_and_its_groups() {
        let sees = |(subject, groups): (&str, &[&str]), creator: &str, audience: &[&str]| {
            let texts = |texts: &[&str]| texts.iter().map(|it| (*it).to_owned()).collect();
            let (creator, audience) = (creator.to_owned(), texts(audience));
            let viewer = Viewer { subject: subject.to_owned(), groups: texts(groups) };
            viewer.sees(&Anchor { creator, audience, ..testing::anchor(1) })
        };
        assert!(sees(("bob", &[]), "ann", &[]));
        assert!(sees(("ann", &[]), "ann", &["creator"]));
        assert!(sees(("ann", &[]), "ann", &["group:red"]));
        assert!(sees(("bob", &["blue", "red"]), "ann", &["creator", "group:red"]));
        assert!(!sees(("bob", &["creator", "ann"]), "ann", &["creator"]));
        assert!(!sees(("red", &["Red", "group:red"]), "ann", &["group:red"]));
        assert!(!sees(("", &[]), "", &["creator"]), "nobody is no anchor's creator");
    }
}
