//! Deletes free the space of a disk on which every write fails that needs space.
//!
//! Another program takes each byte that one node's disk has or gets. The large maps are deleted, and their
//! files must go. In half of the runs the node then loses power, before its state has made a checkpoint.
//! With space again it must get all its replicas back.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;

use super::Run;
use super::lost_disk::set_clock;
use crate::client::large_maps::LargeMaps;
use crate::faults::Change;
use crate::invariants::{deletes_free_space, liveness};
use crate::world::NODES;

/// The free space of a disk that is not meant to run full.
const ROOM_BYTES: u64 = 256 << 20;

impl Run {
    /// Does nothing in a run without large maps.
    pub(super) fn free_full_disk(&mut self) -> Result<(), String> {
        let Some(maps) = self.world.large_maps.lock().take() else { return Ok(()) };
        let mut random = self.world.random("full disk", 0);
        let full = random.random_range(0..NODES);
        let disk = Arc::clone(&self.world.sites[full].disk);
        self.world.sites.iter().for_each(|site| site.disk.resize(ROOM_BYTES));
        self.world.note(format_args!("the disk of n{} is full", full + 1));
        disk.set_full(true);
        let before_bytes = disk.used_bytes();

        // Early deletes reach the node's log, because it has yet to look at its disk.
        let pause = Duration::from_millis(random.random_range(0..1_500));
        let (done, deleted) = std::sync::mpsc::channel();
        self.sim.client("deletes", async move {
            tokio::time::sleep(pause).await;
            maps.delete((full + 1) % NODES).await?;
            Ok(done.send(())?)
        });
        self.wait_for("deleting beside a full disk", liveness::ANSWERED_WITHIN, |_| {
            deleted.try_recv().map_err(|_| "the deletes are not answered".to_owned())
        })?;
        self.wait_for("freeing a full disk", deletes_free_space::FREED_WITHIN, |_| {
            deletes_free_space::check(before_bytes, disk.used_bytes(), LargeMaps::BYTES)
        })?;

        let loses_power = random.random_bool(0.5);
        if loses_power {
            self.cut_power(full)?;
        }
        self.world.note(format_args!("the disk of n{} has room", full + 1));
        disk.set_full(false);
        disk.resize(ROOM_BYTES);
        set_clock(&self.world, full);
        if loses_power {
            self.make(Change::Start(full));
        }
        self.wait_for("rebuilding a full node", liveness::HEALTHY_WITHIN, |run| {
            if run.are_level() { Ok(()) } else { Err("replicas differ".to_owned()) }
        })
    }
}
