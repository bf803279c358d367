//! Upserts, whose tries run side by side.

use std::collections::BTreeMap;

use super::*;
use crate::OperationId;

/// An attempt of an upsert is the operation `ATTEMPTS * upsert + attempt`, and creates the anchor of
/// that number.
const ATTEMPTS: u32 = 8;

fn pin(digest: u64, anchor: Option<AnchorId>) -> Write {
    Write::Alias(AliasStep::PinUpsert { slot: slot(), digest, anchor })
}

fn abandon(anchor: AnchorId) -> Write {
    Write::Alias(AliasStep::Abandon { anchor })
}

fn change(id: AnchorId) -> Write {
    Write::Update { id, patch: Box::default(), if_version: None }
}

#[test]
fn an_attempt_keeps_its_first_target_and_its_content() {
    let (mut slots, id) = (MemoryShard::new(), anchor(0).id);
    let pinned = |anchor| Outcome::Alias(AliasOutcome::Pinned(anchor));
    assert_eq!(slots.run(1, 1, pin(7, None)), pinned(None));
    assert_eq!(slots.run(1, 1, pin(7, Some(id))), pinned(None));
    assert_eq!(rejection(slots.run(1, 1, pin(8, None))), Rejection::RequestIdReused);
    assert_eq!(slots.run(1, 2, pin(7, Some(id))), pinned(Some(id)));
    assert_eq!(slots.state.bytes, slots.totals(KeyRange::FULL).unwrap().bytes);
}

#[test]
fn an_abandoned_create_frees_its_alias_and_never_takes_effect() {
    let mut shards = Shards::claimed();
    assert_eq!(
        rejection(shards.anchors.run(START, 1, abandon(anchor(0).id))),
        Rejection::Abandoned
    );
    assert_eq!(shards.check(START), (false, false));
    let late = shards.anchors.run(START, 1, claimed(anchor(0), START + CLAIM_MS));
    assert_eq!(rejection(late), Rejection::Abandoned);
}

#[test]
fn a_write_that_took_effect_cannot_be_abandoned() {
    let (mut shard, id) = (MemoryShard::new(), anchor(0).id);
    for (operation, write) in [(1, create(0)), (2, change(id))] {
        let first = shard.run(1, operation, write);
        assert_eq!(shard.run(1, operation, abandon(id)), first);
    }
    shard.run(1, 3, delete(0));
    for operation in [1, 2] {
        let outcome = shard.run(1, operation, abandon(id));
        assert!(matches!(outcome, Outcome::Written { anchor: None, .. }), "{outcome:?}");
    }
}

#[test]
fn a_full_shard_neither_pins_nor_abandons() {
    let shard = MemoryShard::new();
    for write in [pin(7, None), abandon(anchor(0).id)] {
        let commands =
            vec![Command { operation: operation(1), epoch: shard.state.descriptor.epoch, write }];
        let entry = Entry { stamp: Stamp { time: Timestamp(1) }, commands };
        let (outcomes, _) = apply_bounded(&shard, &entry, 1).unwrap();
        assert_eq!(outcomes, [Outcome::Rejected(Rejection::OperationsFull { operations: 0 })]);
    }
}

/// The shards, and every command that a node has ever sent.
struct World {
    shards: Shards,
    time: u64,
    sent: Vec<(u32, Write)>,
    /// The operation that took effect, by upsert.
    effects: BTreeMap<u32, OperationId>,
}

impl World {
    /// Begins a try of an attempt, with the holder that a read finds now.
    fn begin(&mut self, number: u32) {
        self.sent.push((number, pin(7, self.shards.anchors.anchors.keys().next().copied())));
    }

    /// Applies a command, and sends what a node may send after its outcome.
    fn deliver(&mut self, number: u32, write: Write) {
        let (own, before) = (anchor(number), self.time + CLAIM_MS);
        let is_for_slot = matches!(&write, Write::Alias(step) if step.routed_by() == slot());
        let revision = self.shards.anchors.state.revision;
        let outcome = match is_for_slot {
            true => self.shards.slots.run(1, number, write.clone()),
            false => self.shards.anchors.run(self.time, number, write.clone()),
        };
        if revision < self.shards.anchors.state.revision {
            let earlier = self.effects.insert(number / ATTEMPTS, operation(number));
            assert_eq!(earlier, None, "a second effect, by {write:?}");
        }
        let next = match outcome {
            // A node may abandon an attempt at any time.
            Outcome::Alias(AliasOutcome::Pinned(Some(id))) => vec![abandon(id), change(id)],
            Outcome::Alias(AliasOutcome::Pinned(None)) => {
                vec![abandon(own.id), claim(number, before, None)]
            }
            Outcome::Alias(AliasOutcome::Claimed(_)) => {
                vec![claimed(own, self.shards.slots.claims[&slot()].write_before.0)]
            }
            Outcome::Alias(AliasOutcome::Taken(other)) => {
                let is_stale = self.shards.check(self.time) == (false, false);
                Vec::from_iter(is_stale.then(|| claim(number, before, Some(other.version))))
            }
            Outcome::Rejected(Rejection::Abandoned) if number % ATTEMPTS < ATTEMPTS - 1 => {
                return self.begin(number + 1);
            }
            Outcome::Written { .. } => {
                assert_eq!(self.effects.get(&(number / ATTEMPTS)), Some(&operation(number)));
                Vec::new()
            }
            Outcome::Rejected(
                Rejection::AnchorNotFound | Rejection::ClaimExpired { .. } | Rejection::Abandoned,
            ) => Vec::new(),
            outcome @ (Outcome::Rejected(_)
            | Outcome::Alias(_)
            | Outcome::Deleted { .. }
            | Outcome::Ticked
            | Outcome::Retired { .. }
            | Outcome::Swept { .. }
            | Outcome::SplitPrepared
            | Outcome::Split { .. }
            | Outcome::Merged(_)) => panic!("{outcome:?}"),
        };
        self.sent.extend(next.into_iter().map(|write| (number, write)));
    }
}

proptest! {
    #![proptest_config(testing::cases(300))]

    /// Three upserts of one alias, beside deletes. Any command may be lost, late or sent again, and a
    /// client may retry at any time while dedup entries are kept.
    #[test]
    fn an_upsert_has_one_effect_and_one_anchor_has_the_alias(
        steps in prop::collection::vec((0..12_u8, any::<prop::sample::Index>()), 0..200),
    ) {
        let mut world = World { shards: Shards::new(), time: START, sent: Vec::new(), effects: BTreeMap::new() };
        for (number, (kind, pick)) in (100..).zip(steps) {
            match kind {
                0 | 1 => world.begin(pick.get(&[0, 1, 2]) * ATTEMPTS),
                2 => {
                    if let Some(id) = world.shards.anchors.anchors.keys().next().copied() {
                        world.shards.anchors.run(world.time, number, Write::Delete { id, if_version: None });
                    }
                }
                3 => world.time += pick.get(&[1, CLAIM_MS]),
                _ if world.sent.is_empty() => {}
                // Mostly a recent command, so that tries get far.
                _ => {
                    let oldest = if kind < 7 { 0 } else { world.sent.len().saturating_sub(2) };
                    let (number, write) = pick.get(&world.sent[oldest..]).clone();
                    world.deliver(number, write);
                }
            }
            for id in world.shards.anchors.anchors.keys() {
                prop_assert_eq!(world.shards.slots.claims.get(&slot()).map(|claim| claim.anchor), Some(*id));
            }
        }
    }
}
