//! Decides whether a replica may vote. Every [`Origin`] of a replica passes [`decide`].
//!
//! A replica's votes and acknowledged entries are in the log, and nowhere else. An empty replica looks
//! to Raft like a slow one, so it may vote only if its id has promised nothing on this node before.
//!
//! Invariant: no replica id votes with less than it promised.
//!
//! Not here: collecting the evidence and acting on it (`lost_files`), and what a replica may do
//! whose log has lost only some entries (`log::fence`).

/// How a replica comes to exist on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It is opened from its snapshot file. So is the catalog's replica, at every start.
    Restart,
    /// Its parent has applied a split, perhaps not for the first time.
    Split,
    /// The catalog names it at its shard's first epoch.
    Bootstrap,
    /// A leader or a voter asks for it, and this node has a sound replica with that id in the same account.
    /// So it may have learned of a split from the parent's snapshot.
    MissedSplit,
    /// A leader or a voter asks for any other member that this node lacks.
    Request,
    /// A running operator adds it as a learner.
    Learner,
}

/// What the node's replica record says of the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// There is none, or it is of an earlier id.
    None,
    /// It is damaged. For a split's child: or it is missing along with the parent's.
    Lost,
    /// The id has been created here.
    Created,
    /// A split has created the id here.
    Split,
    /// The id has been removed from here, or a later one has taken its place.
    Removed,
}

/// What the log has of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    /// No entry.
    Empty,
    /// Entries, or the position up to which they are purged.
    Entries,
    /// It may have lost a vote.
    Lost,
}

/// What this node's catalog says of the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Catalog {
    /// No quorum has confirmed it since the start, so it may be older than what the node has done.
    Unconfirmed,
    /// The shard has removed the id, or has taken its vote away.
    Removed,
    /// Nothing against it.
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is opened or created, and votes.
    Vote,
    /// It is opened behind a fence, until another replica replaces it.
    Fence,
    /// It is not created, for this reason.
    Refuse(&'static str),
}

pub(super) fn decide(origin: Origin, record: Record, log: Log, catalog: Catalog) -> Verdict {
    use Origin::{Bootstrap, Learner, MissedSplit, Request, Restart, Split};

    match (origin, record, log, catalog) {
        (_, Record::Removed, ..) => Verdict::Refuse("it was on this node and is gone"),
        // These have rows, which must not wait for the catalog. A removal drops the log, so an empty
        // one proves nothing where the tombstone may be lost.
        (Restart | Split, _, Log::Lost, _)
        | (Restart | Split, Record::Lost | Record::Split, Log::Empty, _)
        | (Restart, Record::None, Log::Empty, _)
        | (Split, Record::None, Log::Empty, Catalog::Removed) => Verdict::Fence,
        (Restart | Split, ..) => Verdict::Vote,
        (.., Catalog::Unconfirmed) => {
            Verdict::Refuse("this node has not reached the catalog's quorum since its start")
        }
        (.., Catalog::Removed) => Verdict::Refuse("its shard has removed it"),
        // The id is new, so whatever is left here belongs to an earlier one.
        (Learner, Record::None | Record::Lost, ..) => Verdict::Vote,
        (_, Record::Lost, ..) => Verdict::Refuse("its replica record is damaged"),
        (_, _, Log::Lost, _) => Verdict::Refuse("this node has lost its log"),
        // Only at a shard's first epoch can the whole log be replayed on an empty state.
        (MissedSplit | Request | Learner, _, Log::Entries, _)
        | (_, Record::Split, ..)
        | (Request, Record::Created, ..) => Verdict::Refuse("this node has lost its snapshot file"),
        // With a record, a crash came between that and the replica's first file.
        (Bootstrap | MissedSplit | Request | Learner, Record::None | Record::Created, ..) => {
            Verdict::Vote
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use expect_test::expect;

    use super::*;

    /// Each cell has the verdicts for a current catalog, an unconfirmed one, and one that has removed the id.
    #[test]
    fn every_origin_has_a_verdict_for_all_evidence() {
        use Origin::{Bootstrap, Learner, MissedSplit, Request, Restart, Split};

        let records = [Record::None, Record::Lost, Record::Created, Record::Split, Record::Removed];
        let mut table =
            "origin      record  empty log            entries              lost log\n".to_owned();
        for origin in [Restart, Split, Bootstrap, MissedSplit, Request, Learner] {
            for record in records {
                let cell = |log| {
                    let catalogs = [Catalog::Current, Catalog::Unconfirmed, Catalog::Removed];
                    let words =
                        catalogs.map(|catalog| match decide(origin, record, log, catalog) {
                            Verdict::Vote => "vote  ",
                            Verdict::Fence => "fence ",
                            Verdict::Refuse(_) => "-     ",
                        });
                    words.concat()
                };
                let cells = [Log::Empty, Log::Entries, Log::Lost].map(cell).join("   ");
                let (origin, record) = (format!("{origin:?}"), format!("{record:?}"));
                writeln!(table, "{origin:12}{record:8}{}", cells.trim_end()).unwrap();
            }
        }
        expect![[r#"
            origin      record  empty log            entries              lost log
            Restart     None    fence fence fence    vote  vote  vote     fence fence fence
            Restart     Lost    fence fence fence    vote  vote  vote     fence fence fence
            Restart     Created vote  vote  vote     vote  vote  vote     fence fence fence
            Restart     Split   fence fence fence    vote  vote  vote     fence fence fence
            Restart     Removed -     -     -        -     -     -        -     -     -
            Split       None    vote  vote  fence    vote  vote  vote     fence fence fence
            Split       Lost    fence fence fence    vote  vote  vote     fence fence fence
            Split       Created vote  vote  vote     vote  vote  vote     fence fence fence
            Split       Split   fence fence fence    vote  vote  vote     fence fence fence
            Split       Removed -     -     -        -     -     -        -     -     -
            Bootstrap   None    vote  -     -        vote  -     -        -     -     -
            Bootstrap   Lost    -     -     -        -     -     -        -     -     -
            Bootstrap   Created vote  -     -        vote  -     -        -     -     -
            Bootstrap   Split   -     -     -        -     -     -        -     -     -
            Bootstrap   Removed -     -     -        -     -     -        -     -     -
            MissedSplit None    vote  -     -        -     -     -        -     -     -
            MissedSplit Lost    -     -     -        -     -     -        -     -     -
            MissedSplit Created vote  -     -        -     -     -        -     -     -
            MissedSplit Split   -     -     -        -     -     -        -     -     -
            MissedSplit Removed -     -     -        -     -     -        -     -     -
            Request     None    vote  -     -        -     -     -        -     -     -
            Request     Lost    -     -     -        -     -     -        -     -     -
            Request     Created -     -     -        -     -     -        -     -     -
            Request     Split   -     -     -        -     -     -        -     -     -
            Request     Removed -     -     -        -     -     -        -     -     -
            Learner     None    vote  -     -        vote  -     -        vote  -     -
            Learner     Lost    vote  -     -        vote  -     -        vote  -     -
            Learner     Created vote  -     -        -     -     -        -     -     -
            Learner     Split   -     -     -        -     -     -        -     -     -
            Learner     Removed -     -     -        -     -     -        -     -     -
        "#]]
        .assert_eq(&table);
    }
}
