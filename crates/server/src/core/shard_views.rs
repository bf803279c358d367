//! The point-in-time views that backups have open on this node.
//!
//! Not here: what a view shows (`consensus`), requests to one (`shard::view`).

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_consensus::PointInTimeView;
use anchorhold_model::{Key, Timestamp};
use parking_lot::Mutex;

/// Open views, at most. One more closes the one that was read longest ago.
const VIEWS_MAX: usize = 16;
/// A view that is not read for this long is closed, within twice the time.
const IDLE_TIME: Duration = Duration::from_secs(120);

/// The open views, the one that was read last at the end.
#[derive(Default)]
pub(crate) struct ShardViews(Arc<Mutex<Vec<Slot>>>);

/// A view, and when it was opened.
pub(crate) struct OpenView {
    pub(crate) view: PointInTimeView,
    pub(crate) time: Timestamp,
    /// Set if it shows only the anchors with these keys, and which of them are gone.
    pub(crate) changed: Option<BTreeSet<Key>>,
}

struct Slot {
    id: u64,
    open: Arc<OpenView>,
    was_read: bool,
}

impl ShardViews {
    pub(crate) fn insert(&self, id: u64, open: OpenView) {
        let mut slots = self.0.lock();
        if VIEWS_MAX <= slots.len() {
            slots.remove(0);
        }
        slots.push(Slot { id, open: Arc::new(open), was_read: false });
        tokio::spawn(close_when_idle(Arc::downgrade(&self.0), id));
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<OpenView>> {
        let mut slots = self.0.lock();
        let position = slots.iter().position(|slot| slot.id == id)?;
        let open = slots.remove(position).open;
        slots.push(Slot { id, open: Arc::clone(&open), was_read: true });
        Some(open)
    }

    pub(crate) fn close(&self, id: u64) {
        self.0.lock().retain(|slot| slot.id != id);
    }
}

async fn close_when_idle(slots: Weak<Mutex<Vec<Slot>>>, id: u64) {
    loop {
        tokio::time::sleep(IDLE_TIME).await;
        let Some(slots) = slots.upgrade() else { return };
        let mut slots = slots.lock();
        let Some(position) = slots.iter().position(|slot| slot.id == id) else { return };
        if !std::mem::take(&mut slots[position].was_read) {
            slots.remove(position);
            return;
        }
    }
}
