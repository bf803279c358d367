//! One replica's rows and index, without a node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_localization::ForestConfig;
use anchorhold_model::{
    Anchor, AnchorId, Changes, ClassId, KeyRange, NodeId, ShardDescriptor, ShardId, ShardState,
    Timestamp,
};

use crate::contents::{Contents, FrameMerge, Loaded, PostingsBuild};
use crate::search::{Context, Sight, TimeLimit};
use crate::{ReplicaIndex, Rows, RowsError};

pub(super) struct World {
    pub(super) rows: BTreeMap<AnchorId, Arc<Anchor>>,
    pub(super) index: ReplicaIndex,
    /// The ids of the rows that searches have asked for.
    pub(super) read: RefCell<Vec<AnchorId>>,
    state: ShardState,
    config: ForestConfig,
    merges: Vec<FrameMerge>,
    postings: Option<PostingsBuild>,
    /// How often the postings were built anew.
    pub(super) rebuilds: usize,
}

struct Never;

impl TimeLimit for Never {
    fn has_passed(&self) -> bool {
        false
    }

    fn three_quarters(&self) -> Box<dyn TimeLimit> {
        Box::new(Self)
    }
}

impl World {
    /// Without rows, and with an index that is built.
    pub(super) fn new(config: ForestConfig) -> Self {
        let shard = ShardDescriptor::found(ShardId(1), KeyRange::FULL, ClassId(1), &[NodeId(1)]);
        let index = ReplicaIndex::new(Contents::building(config));
        let (rows, read, merges, postings, rebuilds) = Default::default();
        let mut world = Self {
            rows,
            index,
            read,
            state: ShardState::new(shard),
            config,
            merges,
            postings,
            rebuilds,
        };
        world.restart();
        world
    }

    /// Builds the index from the rows.
    pub(super) fn restart(&mut self) {
        let loaded = Loaded::scan(&|visit, _| self.scan_all(visit), self.config, true).unwrap();
        self.index = ReplicaIndex::new(Contents::building(self.config));
        self.index.lock().finish_build(loaded, self.now());
        self.merges.clear();
        self.postings = None;
    }

    /// Stores or deletes an anchor a millisecond later.
    pub(super) fn write(&mut self, id: AnchorId, anchor: Option<Anchor>) {
        let anchor = anchor.map(Arc::new);
        match &anchor {
            Some(anchor) => self.rows.insert(id, Arc::clone(anchor)),
            None => self.rows.remove(&id),
        };
        self.state.shard_time.0 += 1;
        let (operations, feature_maps, claims, child, absorbed) = Default::default();
        let (anchors, shard) = ([(id, anchor)].into(), self.state.clone());
        let changes = Changes { anchors, operations, feature_maps, claims, shard, child, absorbed };
        self.merges.extend(self.index.lock().absorb(&changes));
        self.postings = self.postings.take().or_else(|| self.index.lock().begin_postings());
    }

    pub(super) fn put(&mut self, anchor: Anchor) {
        self.write(anchor.id, Some(anchor));
    }

    /// Does what a node does in the background.
    pub(super) fn run_work(&mut self) {
        while let Some(FrameMerge { forest, job }) = self.merges.pop() {
            self.merges.extend(self.index.lock().install(forest, job.run()));
        }
        if let Some(build) = self.postings.take() {
            let mut scanned = build.run(&|visit, _| self.scan_all(visit)).unwrap();
            self.index.lock().finish_postings(Some(&mut scanned));
            self.rebuilds += 1;
        }
    }

    pub(super) fn scan_all(&self, visit: &mut dyn FnMut(Arc<Anchor>)) -> Result<(), RowsError> {
        self.rows.values().cloned().for_each(visit);
        Ok(())
    }

    pub(super) fn now(&self) -> Timestamp {
        self.state.shard_time
    }

    /// The anchors that have not expired, in the order of ids.
    pub(super) fn live(&self) -> impl Iterator<Item = &Arc<Anchor>> {
        self.rows.values().filter(|anchor| anchor.is_visible(self.now()))
    }

    pub(super) fn context(&self) -> Context<'_> {
        Context { rows: self, owned: KeyRange::FULL, deadline: &Never }
    }

    pub(super) fn sight(&self) -> Sight {
        Sight { shard_time: self.now(), due_until: None, due: None, may_tick: false }
    }
}

impl Rows for World {
    fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, RowsError> {
        self.read.borrow_mut().push(id);
        Ok(self.rows.get(&id).cloned())
    }

    fn anchors(&self, ids: &[AnchorId]) -> Result<Vec<Option<Arc<Anchor>>>, RowsError> {
        ids.iter().map(|id| self.anchor(*id)).collect()
    }

    fn scan_anchors(
        &self,
        range: KeyRange,
        visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        let mut rows = self.rows.values().filter(|anchor| range.contains_id(anchor.id));
        let _ = rows.try_for_each(|anchor| visit(Arc::clone(anchor)));
        Ok(())
    }
}
