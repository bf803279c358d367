//! The alias protocol on two shards whose clocks have nothing to do with each other.

mod upsert;

use super::*;
use crate::alias::CLAIM_MS;
use crate::{Alias, AliasOutcome, AliasStep, ShardId};

/// The time of the anchors' shard at the start. That of the slot's shard is 1 throughout.
const START: u64 = DAY_MS;

fn alias() -> Alias {
    "door".parse().unwrap()
}

fn slot() -> AnchorId {
    alias().slot(testing::ACCOUNT)
}

fn claim(number: u32, write_before: u64, replaces: Option<Version>) -> Write {
    let (anchor, write_before) = (anchor(number).id, Timestamp(write_before));
    Write::Alias(AliasStep::Claim { slot: slot(), anchor, write_before, replaces })
}

fn claimed(anchor: Anchor, write_before: u64) -> Write {
    let (id, write_before) = (anchor.id, Timestamp(write_before));
    let write = Box::new(Write::Create(Box::new(Anchor { alias: Some(alias()), ..anchor })));
    Write::Claimed { id, write_before, write }
}

struct Shards {
    slots: MemoryShard,
    anchors: MemoryShard,
}

impl Shards {
    fn new() -> Self {
        Self { slots: MemoryShard::new(), anchors: MemoryShard::new() }
    }

    /// With the claim of operation 1 for anchor 0.
    fn claimed() -> Self {
        let mut shards = Self::new();
        shards.slots.run(1, 1, claim(0, START + CLAIM_MS, None));
        shards
    }

    /// Whether the present claim is held, and whether it is pending.
    fn check(&mut self, time: u64) -> (bool, bool) {
        let step = AliasStep::Check { slot: slot(), claim: self.slots.claims[&slot()] };
        let outcome = self.anchors.run(time, 0, Write::Alias(step));
        let Outcome::Alias(AliasOutcome::Checked { is_held, is_pending }) = outcome else {
            panic!("{outcome:?}")
        };
        (is_held, is_pending)
    }
}

#[test]
fn an_abandoned_claim_blocks_for_the_stated_time_and_its_late_write_fails() {
    let (mut shards, end) = (Shards::claimed(), START + CLAIM_MS);
    let taken = Outcome::Alias(AliasOutcome::Taken(shards.slots.claims[&slot()]));
    assert_eq!(shards.slots.run(1, 2, claim(1, end, None)), taken);
    assert_eq!(shards.check(end - 1), (false, true));
    assert_eq!(shards.check(end), (false, false));
    // A leader whose clock is behind does not bring the claim back.
    let late = shards.anchors.run(START, 1, claimed(anchor(0), end));
    assert_eq!(rejection(late), Rejection::ClaimExpired { shard_time: Timestamp(end) });
}

#[test]
fn a_retry_with_a_later_claim_meets_its_first_try() {
    let mut shards = Shards::claimed();
    let first = shards.anchors.run(START, 1, claimed(anchor(0), START + CLAIM_MS));
    let later = START + 2 * CLAIM_MS;
    let renewed = shards.slots.run(1, 1, claim(0, later, None));
    assert!(matches!(renewed, Outcome::Alias(AliasOutcome::Claimed(_))), "{renewed:?}");
    assert_eq!(shards.anchors.run(START + 9, 1, claimed(anchor(0), later)), first);
    assert_eq!(shards.check(START + 9), (true, false));
}

#[test]
fn a_claim_that_outlasts_the_dedup_entry_of_its_write_stays_pending() {
    let mut shards = Shards::claimed();
    let far = START + 30 * MINUTE_MS;
    shards.slots.run(1, 1, claim(0, far, None));
    shards.anchors.run(START, 1, claimed(anchor(0), START + CLAIM_MS));
    shards.anchors.run(START, 2, delete(0));
    assert_eq!(shards.check(START + 1), (false, true));
    assert_eq!(shards.check(far), (false, false));
}

#[test]
fn a_delete_an_expiry_or_a_rejection_frees_the_alias_at_once() {
    let expiring = |time| Anchor { expire_time: Some(Timestamp(time)), ..anchor(0) };
    for (anchor, deletes) in [(anchor(0), true), (expiring(START + 1), false), (expiring(1), false)]
    {
        let mut shards = Shards::claimed();
        let write = claimed(anchor, START + CLAIM_MS);
        shards.anchors.run(START, 1, write.clone());
        if deletes {
            shards.anchors.run(START, 2, delete(0));
        }
        assert_eq!(shards.check(START + 1), (false, false));
        shards.anchors.run(START + 1, 1, write);
        assert_eq!(shards.check(START + 1), (false, false), "a duplicate has no effect");
    }
}

#[test]
fn a_retried_write_by_alias_does_not_reach_the_next_holder() {
    let mut slots = Shards::claimed().slots;
    let pin = || Write::Alias(AliasStep::Pin { slot: slot() });
    let pinned = |number| Outcome::Alias(AliasOutcome::Pinned(Some(anchor(number).id)));
    assert_eq!(slots.run(1, 5, pin()), pinned(0));
    slots.run(1, 2, claim(1, START, Some(slots.claims[&slot()].version)));
    assert_eq!((slots.run(1, 5, pin()), slots.run(1, 6, pin())), (pinned(0), pinned(1)));
}

#[test]
fn claims_count_as_bytes_go_with_a_split_and_keep_a_shard_from_retiring() {
    let mut slots = Shards::claimed().slots;
    let totals = slots.totals(KeyRange::FULL).unwrap();
    assert!(totals.anchors == 0 && 0 < totals.bytes && totals.bytes == slots.state.bytes);
    assert!(matches!(rejection(slots.run(1, 2, RETIRE)), Rejection::NotEmpty { .. }));
    let epoch = slots.state.descriptor.epoch;
    let split =
        Write::Split { at: KeyRange::of_aliases(testing::ACCOUNT).start, child: ShardId(2) };
    // The claim grows in the same entry.
    let commands = [claim(0, u64::MAX, None), split].map(|write| Command {
        operation: operation(1),
        epoch,
        write,
    });
    let entry = Entry { stamp: Stamp { time: Timestamp(1) }, commands: commands.to_vec() };
    let mut child = slots.apply_and_split(&entry).1.unwrap();
    assert_eq!(
        (slots.state.bytes, child.state.bytes),
        (0, child.totals(KeyRange::FULL).unwrap().bytes)
    );
    assert_eq!(MemoryShard::restore(&row::encode_shard_state(&child.state), &child.rows()), child);
    let version = child.claims[&slot()].version;
    child.run(1, 0, Write::Alias(AliasStep::Release { slot: slot(), version }));
    assert!(matches!(child.run(1, 2, RETIRE), Outcome::Retired { .. }));
}

proptest! {
    #![proptest_config(testing::cases(500))]

    /// Six operations on three ids. Any message may be lost, late or sent again, and claims are made by
    /// a clock that is up to half an hour off.
    #[test]
    fn at_most_one_anchor_has_the_alias_and_the_claim_names_it(
        steps in prop::collection::vec((0..9_u8, 0..6_u32, any::<prop::sample::Index>()), 0..120),
    ) {
        let (mut shards, mut time) = (Shards::new(), START);
        let mut permitted: Vec<(u32, Write)> = Vec::new();
        // Versions that a check has found replaceable, each with the only anchor that may do so.
        let mut verdicts: Vec<(Version, Option<AnchorId>)> = Vec::new();
        for (number, (kind, actor, pick)) in (100..).zip(steps) {
            let own = anchor(actor % 3);
            match kind {
                0 | 1 => {
                    let before = time + pick.get(&[1, CLAIM_MS, CLAIM_MS, 30 * MINUTE_MS]);
                    let mut usable = verdicts.iter().filter(|it| it.1.is_none_or(|id| id == own.id));
                    let replaces = usable.next_back().map(|it| it.0);
                    let outcome = shards.slots.run(1, actor, claim(actor % 3, before, replaces));
                    if matches!(outcome, Outcome::Alias(AliasOutcome::Claimed(_))) {
                        permitted.push((actor, claimed(own, before)));
                    }
                }
                2 | 3 if !permitted.is_empty() => {
                    let (actor, write) = pick.get(&permitted).clone();
                    shards.anchors.run(time, actor, write);
                }
                4 if !shards.slots.claims.is_empty() => {
                    let (claim, (is_held, is_pending)) = (shards.slots.claims[&slot()], shards.check(time));
                    verdicts.extend((!is_pending).then_some((claim.version, is_held.then_some(claim.anchor))));
                }
                5 if !verdicts.is_empty() => {
                    if let (version, None) = *pick.get(&verdicts) {
                        shards.slots.run(1, 0, Write::Alias(AliasStep::Release { slot: slot(), version }));
                    }
                }
                6 => drop(shards.anchors.run(time, number, delete(actor % 3))),
                7 => {
                    let operations = shards.anchors.operations.keys().copied().collect();
                    shards.anchors.run(time, 0, Write::Sweep { anchors: Vec::new(), operations });
                }
                _ => time += pick.get(&[1, CLAIM_MS, 16 * MINUTE_MS]),
            }
            for id in shards.anchors.anchors.keys() {
                prop_assert_eq!(shards.slots.claims.get(&slot()).map(|claim| claim.anchor), Some(*id));
            }
        }
    }
}
