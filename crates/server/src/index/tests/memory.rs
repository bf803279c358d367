//! The memory of an index beside the bytes of its rows, for each kind of value that a caller chooses.
//!
//! Each kind runs in a process of its own, and measures how far the heap grows. Of the ten times its
//! rows' bytes that a node may take, the index gets six. `benches/memory.py` measures whole nodes.

use std::process::Command;

use anchorhold_index::FOREST_POINTS;
use anchorhold_model::{FeatureMap, Link, row};

use super::spaces::local_anchor;
use super::*;

const KIND_VARIABLE: &str = "ANCHORHOLD_TEST_MEMORY_KIND";
const ANCHORS: u32 = 3_000;
const BYTES_PER_ROW_BYTE_MAX: u64 = 6;
const KINDS: [&str; 12] = [
    "creators",
    "groups",
    "groups of 64",
    "short groups",
    "maps",
    "tags and aliases",
    "radio ids",
    "links",
    "spaces",
    "private spaces",
    "smallest forests",
    "shrunk forests",
];

/// Makes its anchors on demand, so that they take no memory.
struct Generated {
    kind: String,
    state: ShardState,
}

impl Generated {
    fn anchor(&self, item: u32) -> Anchor {
        let names = |prefix: &str, count: u32, set: u32| -> std::collections::BTreeSet<String> {
            (0..count).map(|at| format!("{prefix}{:x}", set * count + at)).collect()
        };
        let forest_points = u32::try_from(FOREST_POINTS).unwrap();
        let mut made = Arc::unwrap_or_clone(anchor(item, f64::from(item) / 1e3, None));
        match self.kind.as_str() {
            "creators" => made.audience = ["creator".to_owned()].into(),
            "groups" => made.audience = names("group:", 16, item),
            "groups of 64" => made.audience = names("group:", 16, item / 64),
            "short groups" => made.audience = names("group:", 16, 0),
            "maps" => {
                made.audience = names("group:", 16, 0);
                made.feature_map = Some(FeatureMap::new(format!("{item:x}"), b"m").summary());
            }
            "tags and aliases" => {
                made.tags = (&names("", 32, item)).into();
                made.alias = Some(item.to_string().parse().unwrap());
            }
            "radio ids" => made.tags = (&names("radio:", 32, 0)).into(),
            "links" => made.links.extend((0..8).map(|at| Link {
                target: anchor(8 * item + at, 0.0, None).id,
                position_m: [0.0; 3],
                orientation: Orientation::IDENTITY,
            })),
            "spaces" => made = local_anchor(item, 1 + item),
            "private spaces" => {
                made = Anchor { audience: names("group:", 16, 0), ..local_anchor(item, 1 + item) };
            }
            "smallest forests" => made = local_anchor(item, 1 + item / forest_points),
            "shrunk forests" => made = local_anchor(item, 1 + item / (forest_points / 2)),
            other => panic!("unknown kind {other}"),
        }
        made.expire_time = Some(Timestamp(1_900_000_000_000 + u64::from(item)));
        // What `apply` adds to each new row.
        let now = Timestamp(1_800_000_000_000);
        let created_by = Some(OperationId { request_id: RequestId(u128::MAX), item });
        let creator = format!("{item:x}");
        Anchor { creator, create_time: now, update_time: now, created_by, ..made }
    }
}

impl Source for Generated {
    fn state(&self) -> Arc<ShardState> {
        Arc::new(self.state.clone())
    }

    fn scan(
        &self,
        visit_anchor: &mut dyn FnMut(Arc<Anchor>),
        _: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), StateError> {
        (0..ANCHORS).for_each(|item| visit_anchor(Arc::new(self.anchor(item))));
        Ok(())
    }
}

/// Unlike resident memory, this does not depend on swapping or on huge pages.
fn heap_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
    1_024 * line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
}

/// Prints the bytes for each anchor: of its rows, of the index, and of the indexes during a split.
fn measure(kind: String) {
    let mut bench = Bench::new();
    bench.indexes.config = ForestConfig::default();
    // Without records to scan, the index keeps every posting.
    let (_, index) = horizontal::open(&bench, &[]);
    bench.run_work();
    assert!(bench.indexes.request_projections(&index));
    let source = Generated { kind, state: bench.state.clone() };
    let (before, mut rows) = (heap_bytes(), 0);
    for item in 0..ANCHORS {
        let anchor = Arc::new(source.anchor(item));
        rows += row::anchor_row_bytes(&anchor);
        rows += anchor.feature_map.as_ref().map_or(0, row::feature_map_row_bytes);
        bench.put(1, &anchor);
        if source.kind == "shrunk forests"
            && (item as usize + 1).is_multiple_of(FOREST_POINTS / 2)
            && let Space::Local(space) = anchor.pose.space()
        {
            let more = || (ANCHORS..ANCHORS + 250).map(|item| local_anchor(item, space));
            more().for_each(|anchor| bench.put(1, &Arc::new(anchor)));
            bench.apply(1, &Vec::from_iter(more().map(|anchor| (anchor.id, None))));
        }
        bench.run_work();
    }
    let built = heap_bytes() - before;
    // The worst moment of a split: the old index is still there, and the new ones hold all anchors.
    let _inherited = index.contents.lock().inheritance();
    let _loaded = Loaded::scan(
        &|anchor, operation| scan(&source, anchor, operation),
        bench.indexes.config,
        true,
    )
    .unwrap();
    let [rows, built, split] =
        [rows, built, heap_bytes() - before].map(|it| it / u64::from(ANCHORS));
    println!("\nbytes: {rows} {built} {split}");
}

#[test]
fn memory_follows_the_rows() {
    if let Ok(kind) = std::env::var(KIND_VARIABLE) {
        measure(kind);
        return;
    }
    let measured = BTreeMap::from(KINDS.map(|kind| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["index::tests::memory::memory_follows_the_rows", "--exact", "--nocapture"]);
        let output = command.env(KIND_VARIABLE, kind).output().unwrap();
        assert!(output.status.success(), "{kind}: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix("bytes: ")).unwrap();
        let bytes = Vec::from_iter(line.split(' ').map(|it| it.parse::<u64>().unwrap()));
        let (rows, built, split) = (bytes[0], bytes[1], bytes[2]);
        println!("{kind}: row {rows} B, index {built} B, during a split {split} B");
        (kind, (rows, built, split))
    }));
    for (kind, &(rows, built, split)) in &measured {
        assert!((1..=BYTES_PER_ROW_BYTE_MAX * rows).contains(&built), "{kind}");
        assert!(split <= 2 * BYTES_PER_ROW_BYTE_MAX * rows, "{kind}");
    }
    for kind in ["groups", "groups of 64", "short groups"] {
        let member_bytes = (measured[kind].1 - measured["creators"].1) / 16;
        assert!(member_bytes < 100, "{kind}: a member takes {member_bytes} B");
    }
}
