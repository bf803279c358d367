//! What protects a region's accounts against the loss of the region, and failovers.
//!
//! A region has one placement class, named after it. The class's `home` is the region that serves
//! its accounts: the region itself, or its pair after a switchover or failover. The default class
//! belongs to the first node's region, and takes that name with the first [`RegionChange`].
//!
//! Invariants: a pair is mutual; a pinned region is in no pair or span; a policy stays until it is unset.
//!
//! Not here: whether a region has enough zones or answers (`server`), moving replicas (`placement`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ACCOUNT_BLOCK, CatalogChange, CatalogOutcome, CatalogRejection, CatalogState, ClassKind,
    ClassRecord, ClusterRecord, DEFAULT_CLASS, DEFAULT_CLASS_NAME, Draft, NodeRecord, NodeState,
    RegionRecord,
};
use crate::{ClassId, NodeId, Timestamp};

/// Operator numbers that a failover skips. The lost catalog may have used numbers that the
/// surviving one never saw, and replica ids are made of them.
const OPERATORS_SKIPPED: u64 = 1 << 24;
/// Account numbers that a failover skips, for the same reason: anchor ids begin with them.
const ACCOUNTS_SKIPPED: u32 = 64 * ACCOUNT_BLOCK;

/// A change of a region's class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionChange {
    /// Create the class if there is none, so that accounts can be created in the region.
    CreateClass,
    /// Keep the region's anchors inside it.
    Pin,
    /// Keep learners in another region, which keeps its learners here.
    Pair {
        /// The other region.
        pair: String,
    },
    /// Spread the voters over the region and two others.
    Span {
        /// The two others.
        others: BTreeSet<String>,
    },
    /// Let one region of the pair serve the accounts, and the other keep the copy.
    SwitchOver {
        /// The region that serves them.
        to: String,
    },
    /// Take the policy away; of a pair, that of both regions.
    Unset,
}

/// The takeover of a lost region by its pair, or a [recovery](Self::recovery). The nodes that it names are fenced for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The cluster epoch that it begins, from 2.
    pub epoch: u16,
    /// The region that is lost.
    pub region: String,
    /// Nodes of the pair that did not answer.
    pub without: BTreeSet<NodeId>,
    /// Every write acknowledged before this time is kept.
    pub last_sync_time: Timestamp,
}

impl Failover {
    /// The `region` of a recovery from a lost quorum. It is no valid region name.
    pub const RECOVERY: &str = "*";

    /// The record of a recovery. Beside the lost nodes it holds the first node id that `catalog` has
    /// not given out, and so names all nodes that joined unseen by the survivors.
    pub fn recovery(
        epoch: u16,
        lost: impl IntoIterator<Item = NodeId>,
        catalog: &CatalogState,
    ) -> Self {
        let unseen = NodeId::new(catalog.cluster_epoch(), catalog.counters.next_node);
        let without = lost.into_iter().filter(|node| *node < unseen).chain([unseen]).collect();
        Self { epoch, region: Self::RECOVERY.to_owned(), without, last_sync_time: Timestamp(0) }
    }

    /// Whether it records a recovery from a lost quorum, and not the loss of a region.
    pub fn is_recovery(&self) -> bool {
        self.region == Self::RECOVERY
    }

    /// The lowest Raft term of a group that it forces, far above every term of the lost history.
    pub fn first_forced_term(&self) -> u64 {
        u64::from(self.epoch) << 32
    }

    /// Whether it names a node of this region. Nodes that the surviving catalog never heard of count.
    pub fn names(&self, node_id: NodeId, region: &str) -> bool {
        let is_lost = if self.is_recovery() {
            self.without.last().is_some_and(|unseen| *unseen < node_id)
        } else {
            region == self.region
        };
        self.without.contains(&node_id) || (is_lost && node_id.cluster_epoch() < self.epoch)
    }
}

impl ClassRecord {
    /// The region that the class belongs to; `None` before the first node registers.
    pub fn region(&self) -> Option<&str> {
        let has_first_name = self.class_id == DEFAULT_CLASS
            && self.name == DEFAULT_CLASS_NAME
            && self.kind == ClassKind::Zonal;
        if has_first_name { self.home.as_deref() } else { Some(&self.name) }
    }

    /// The region that keeps the copy, if the class is paired.
    pub fn copy_region(&self) -> Option<&str> {
        let ClassKind::Paired { pair, .. } = &self.kind else { return None };
        Some(pair)
    }

    /// A paired class with its home and its copy exchanged.
    fn swapped(&self) -> Option<Self> {
        let home = Some(self.copy_region()?.to_owned());
        let kind = ClassKind::Paired { pair: self.home.clone()?, witness: None };
        Some(Self { home, kind, ..self.clone() })
    }
}

impl CatalogState {
    /// The class of the accounts that are created in a region.
    pub fn class_of_region(&self, region: &str) -> Option<&ClassRecord> {
        self.classes.values().find(|class| class.region() == Some(region))
    }

    /// The cluster epoch: 1 until the first failover.
    pub fn cluster_epoch(&self) -> u16 {
        self.cluster.as_ref().map_or(1, |cluster| cluster.epoch)
    }
}

/// The classes while a command changes them.
struct Classes(Vec<ClassRecord>);

impl Classes {
    fn of(state: &CatalogState) -> Self {
        let named = state.classes.values().map(|class| ClassRecord {
            name: class.region().unwrap_or(&class.name).to_owned(),
            ..class.clone()
        });
        Self(named.collect())
    }

    /// The region's class, which is created if there is none.
    fn entry(&mut self, region: &str) -> &mut ClassRecord {
        let position = self.0.iter().position(|class| class.name == region).unwrap_or_else(|| {
            self.0.push(ClassRecord {
                class_id: ClassId(self.0.last().map_or(1, |last| last.class_id.0 + 1)),
                name: region.to_owned(),
                kind: ClassKind::Zonal,
                home: Some(region.to_owned()),
                account_next: 0,
                account_end: 0,
            });
            self.0.len() - 1
        });
        &mut self.0[position]
    }

    /// Gives a region its policy, unless it has another one.
    fn set_kind(&mut self, region: &str, kind: ClassKind) -> Result<(), CatalogRejection> {
        let class = self.entry(region);
        if class.kind != ClassKind::Zonal && class.kind != kind {
            return Err(conflict(class));
        }
        class.kind = kind;
        Ok(())
    }

    fn pin(&mut self, region: &str) -> Result<(), CatalogRejection> {
        let spans_it = |class: &&ClassRecord| match &class.kind {
            ClassKind::Spanned { regions } => regions.contains(region),
            ClassKind::Zonal
            | ClassKind::Paired { .. }
            | ClassKind::Regional
            | ClassKind::Pinned { .. } => false,
        };
        if let Some(class) = self.0.iter().find(spans_it) {
            return Err(conflict(class));
        }
        self.set_kind(region, ClassKind::Pinned { residency: [region.to_owned()].into() })
    }

    fn span(&mut self, region: &str, others: &BTreeSet<String>) -> Result<(), CatalogRejection> {
        if others.len() != 2 || others.contains(region) {
            return Err(impossible("a span needs three different regions".to_owned()));
        }
        let is_pinned = |class: &&ClassRecord| {
            others.contains(&class.name) && matches!(class.kind, ClassKind::Pinned { .. })
        };
        if let Some(class) = self.0.iter().find(is_pinned) {
            return Err(conflict(class));
        }
        let regions = others.iter().cloned().chain([region.to_owned()]).collect();
        self.set_kind(region, ClassKind::Spanned { regions })
    }

    fn switch_over(&mut self, region: &str, to: &str) -> Result<(), CatalogRejection> {
        let class = self.entry(region);
        let Some(swapped) = class.swapped() else {
            return Err(impossible(format!("{region} has no pair")));
        };
        if swapped.home.as_deref() == Some(to) {
            *class = swapped;
        } else if class.home.as_deref() != Some(to) {
            return Err(impossible(format!("{to} is not the pair of {region}")));
        }
        Ok(())
    }
}

fn impossible(reason: String) -> CatalogRejection {
    CatalogRejection::RegionChangeImpossible { reason }
}

/// The rejection of a change that contradicts a class's policy.
fn conflict(class: &ClassRecord) -> CatalogRejection {
    let name = &class.name;
    impossible(match &class.kind {
        ClassKind::Pinned { .. } => format!("{name} is pinned"),
        ClassKind::Paired { pair, .. } => {
            let other = class.home.as_ref().filter(|home| *home != name).unwrap_or(pair);
            format!("{name} is paired with {other}")
        }
        ClassKind::Spanned { regions } => {
            let regions: Vec<&str> = regions.iter().map(String::as_str).collect();
            format!("the accounts of {name} span {}", regions.join(", "))
        }
        ClassKind::Zonal | ClassKind::Regional => format!("{name} has another policy"),
    })
}

impl Draft<'_> {
    pub(super) fn set_region(
        &mut self,
        region: &str,
        change: &RegionChange,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        self.region(region)?;
        let mut classes = Classes::of(self.state);
        match change {
            RegionChange::CreateClass => {}
            RegionChange::Pin => classes.pin(region)?,
            RegionChange::Pair { pair } => self.pair(&mut classes, region, pair)?,
            RegionChange::Span { others } => {
                others.iter().try_for_each(|other| self.region(other).map(drop))?;
                classes.span(region, others)?;
            }
            RegionChange::SwitchOver { to } => {
                self.region(to)?;
                classes.switch_over(region, to)?;
            }
            RegionChange::Unset => self.unset(&mut classes, region)?,
        }
        let class = classes.entry(region).class_id;
        let is_changed = |new: &ClassRecord| self.state.classes.get(&new.class_id) != Some(new);
        self.changes.extend(classes.0.into_iter().filter(is_changed).map(CatalogChange::Class));
        Ok(CatalogOutcome::RegionSet { class })
    }

    fn region(&self, name: &str) -> Result<&RegionRecord, CatalogRejection> {
        super::check_name(name)?;
        let unknown = || CatalogRejection::RegionNotFound { name: name.to_owned() };
        self.state.regions.get(name).ok_or_else(unknown)
    }

    fn pair(
        &mut self,
        classes: &mut Classes,
        region: &str,
        pair: &str,
    ) -> Result<(), CatalogRejection> {
        if self.region(pair)?.pair.as_deref() == Some(region) {
            return Ok(()); // Paired already; a switchover since then stays in force.
        }
        if region == pair {
            return Err(impossible("a pair needs two different regions".to_owned()));
        }
        for (name, other) in [(region, pair), (pair, region)] {
            classes.set_kind(name, ClassKind::Paired { pair: other.to_owned(), witness: None })?;
            let record = RegionRecord { name: name.to_owned(), pair: Some(other.to_owned()) };
            self.changes.push(CatalogChange::Region(record));
        }
        Ok(())
    }

    fn unset(&mut self, classes: &mut Classes, region: &str) -> Result<(), CatalogRejection> {
        let pair = self.region(region)?.pair.clone();
        for name in std::iter::once(region).chain(pair.as_deref()) {
            let class = classes.entry(name);
            if let Some(home) = class.home.as_deref().filter(|home| *home != name) {
                return Err(impossible(format!(
                    "the accounts of {name} are served by {home}: first run `anchorhold region \
                     switchover {name} --to {name}`"
                )));
            }
            class.kind = ClassKind::Zonal;
            if pair.is_some() {
                let record = RegionRecord { name: name.to_owned(), pair: None };
                self.changes.push(CatalogChange::Region(record));
            }
        }
        Ok(())
    }

    /// Records a failover. It is the first entry after a forced membership change, so it has no
    /// preconditions. A failover that is recorded already removes only nodes that it names anew.
    pub(super) fn fail_over(&mut self, failover: &Failover) -> CatalogOutcome {
        let named = self.state.nodes.values().filter(|node| {
            node.state != NodeState::Removed && failover.names(node.node_id, &node.region)
        });
        let removed = named.map(|node| NodeRecord { state: NodeState::Removed, ..node.clone() });
        self.changes.extend(removed.map(CatalogChange::Node));
        let Some(cluster) = self.state.cluster.as_ref().filter(|old| old.epoch < failover.epoch)
        else {
            return CatalogOutcome::FailedOver;
        };
        let cluster = ClusterRecord { epoch: failover.epoch, ..cluster.clone() };
        self.changes.push(CatalogChange::Cluster(cluster));
        for class in self.state.classes.values() {
            let is_lost = class.home.as_ref() == Some(&failover.region);
            let class = class.swapped().filter(|_| is_lost).unwrap_or_else(|| class.clone());
            let closed = ClassRecord { account_next: class.account_end, ..class };
            self.changes.push(CatalogChange::Class(closed));
        }
        let cancelled = self.state.operators.keys().copied().map(CatalogChange::OperatorFinished);
        self.changes.extend(cancelled);
        self.counters.next_operator += OPERATORS_SKIPPED;
        self.counters.next_account_block =
            self.counters.next_account_block.saturating_add(ACCOUNTS_SKIPPED);
        CatalogOutcome::FailedOver
    }
}
