//! The only thread that writes blocks: flushes memtables, merges runs, removes unused tables.
//!
//! It works in *steps* of one table, so a checkpoint never waits for a whole merge, and a full disk or
//! a crash may come between any two. A merge publishes each table at once and raises the floor of its
//! inputs, so it needs little extra space. It is not resumed after a start: what it leaves are
//! ordinary runs.
//!
//! Invariants: the blocks of a table, and the files that they name, are written before the manifest
//! that names the table. They are removed after one that does not, and when no reader holds the table.
//!
//! Not here: which runs are merged (`merge_policy`).

use std::sync::Arc;

use super::cursor::MergedRows;
use super::engine::no_space_or;
use super::files::{FileName, ValueFiles};
use super::layout::{self, END, FileRef, SlotEntry, Value};
use super::memtable::{self, Memtable, Page};
use super::slots::Slots;
use super::table::{Table, TableBuilder};
use super::version::{self, Run, Version};
use super::{ROOM_PAUSE, Shared, Sizes, merge_policy};
use crate::state_store::StateError;

/// Bytes that each merge reads for one flushed byte before the next flush may begin. With more than
/// one, merges keep up with any rate of commits.
const MERGE_PACE: u64 = 2;

/// A step of a merge reads, and a step removes, at most about so many tables' worth of bytes.
const STEP_TABLES_MAX: u64 = 4;

/// Files of long values that are open at a time.
const UNSYNCED_FILES_MAX: usize = 16;

/// See the module.
pub(super) struct Writer {
    shared: Arc<Shared>,
    sizes: Sizes,
    slots: Slots,
    run_id_next: u64,
    flush: Option<Flush>,
    /// Each works on newer runs than those before it.
    merges: Vec<Merge>,
    /// Tables that the manifest does not name; with the index, if a reader may hold that.
    unused: Vec<(SlotEntry, Option<Arc<Table>>)>,
}

/// A memtable on its way into a run.
#[derive(Default)]
struct Flush {
    run: Run,
    /// The first key that is not written yet.
    next: Vec<u8>,
    /// Bytes of the run's rows that are not tombstones.
    added_bytes: u64,
    /// Bytes and files of the rows that the run hides.
    replaced_bytes: u64,
    released: Vec<FileName>,
}

struct Merge {
    /// Adjacent runs. The output goes before them.
    inputs: Vec<u64>,
    output: u64,
    /// No run is older than the inputs, so tombstones have nothing to hide.
    drops_tombstones: bool,
    /// Bytes to read before the next flush.
    debt_bytes: u64,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        sizes: Sizes,
        slots: Slots,
        orphans: Vec<SlotEntry>,
    ) -> Self {
        let version = shared.version.load_full();
        let ids = version.runs.iter().map(|run| run.id).chain(orphans.iter().map(|it| it.id.run));
        let run_id_next = ids.max().map_or(0, |id| id + 1);
        let unused = orphans.into_iter().map(|entry| (entry, None)).collect();
        Self { shared, sizes, slots, run_id_next, flush: None, merges: Vec::new(), unused }
    }

    /// Works until the store is dropped or fails. On a full disk rows stay in their memtables, visible
    /// and not durable, until there is room.
    pub(super) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let (memtables, mut is_waiting) = (&shared.memtables, false);
        while !memtables.is_over() {
            match self.step() {
                Ok(true) => {
                    if std::mem::take(&mut is_waiting) {
                        tracing::info!("the disk has room again: the state goes on");
                    }
                    memtables.note_progress();
                }
                // Readers do not say when they let go of a table.
                Ok(false) => {
                    memtables.wait_for_work((!self.unused.is_empty()).then_some(ROOM_PAUSE));
                }
                Err(StateError::NoSpace) => {
                    if !std::mem::replace(&mut is_waiting, true) {
                        tracing::warn!("the disk is full: the state waits for room");
                    }
                    memtables.note_no_room();
                    if !memtables.pause(ROOM_PAUSE) {
                        return; // The store is dropped: as after a crash, the log has it all.
                    }
                }
                Err(error) => memtables.fail(&error.to_string()),
            }
        }
    }

    /// Does the most urgent work. Returns `false` if there is none.
    ///
    /// # Errors
    /// After [`StateError::NoSpace`] it may be called again, after any other error it must not.
    pub(super) fn step(&mut self) -> Result<bool, StateError> {
        let has_removed = self.remove_unused()?;
        self.plan_merge();
        let overdue = self.merges.iter().rposition(|merge| 0 < merge.debt_bytes);
        let newest = self.merges.len().checked_sub(1);
        match (overdue, self.shared.memtables.oldest_frozen(), newest) {
            (Some(merge), _, _) | (None, None, Some(merge)) => self.merge_table(merge)?,
            (None, Some(memtable), _) => self.flush_table(&memtable)?,
            (None, None, None) => return Ok(has_removed),
        }
        Ok(true)
    }

    /// Comes before each table that is written or removed.
    fn reserve(&self) -> Result<(), StateError> {
        self.shared.engine.check()?;
        if self.shared.has_room()? { Ok(()) } else { Err(StateError::NoSpace) }
    }

    fn new_run_id(&mut self) -> u64 {
        self.run_id_next += 1;
        self.run_id_next - 1
    }

    /// Removes some tables that nobody reads. Returns whether there were any.
    fn remove_unused(&mut self) -> Result<bool, StateError> {
        let is_free = |(_, table): &(SlotEntry, Option<Arc<Table>>)| {
            table.as_ref().is_none_or(|table| Arc::strong_count(table) == 1)
        };
        let (table_bytes, mut bytes) = (self.sizes.table_bytes as u64, 0);
        while bytes < STEP_TABLES_MAX * table_bytes
            && let Some(index) = self.unused.iter().position(is_free)
        {
            self.reserve()?;
            let (entry, table) = self.unused.remove(index);
            self.slots.clear(&self.shared.engine, entry)?;
            bytes += table.map_or(table_bytes, |table| table.bytes);
        }
        Ok(0 < bytes)
    }

    fn plan_merge(&mut self) {
        let version = self.shared.version.load_full();
        let is_busy = |id: u64| {
            self.merges.iter().any(|merge| merge.output == id || merge.inputs.contains(&id))
        };
        let idle = version.runs.iter().take_while(|run| !is_busy(run.id)).count();
        let run_bytes: Vec<u64> = version.runs.iter().map(|run| run.bytes).collect();
        if let Some(count) = merge_policy::plan(&run_bytes, idle, version.live_bytes, &self.sizes) {
            let inputs = version.runs[..count].iter().map(|run| run.id).collect();
            let (output, drops_tombstones) = (self.new_run_id(), count == version.runs.len());
            self.merges.push(Merge { inputs, output, drops_tombstones, debt_bytes: 0 });
        }
    }

    /// Writes the next table of a memtable, and publishes its run after the last one.
    fn flush_table(&mut self, memtable: &Memtable) -> Result<(), StateError> {
        self.reserve()?;
        let start = self.flush.as_ref().map_or(&[][..], |flush| &flush.next);
        let page = memtable.page(start..END, self.sizes.table_bytes);
        let files = write_files(&self.shared.files, &page)?;
        let flush = self.flush.take();
        let mut flush =
            flush.unwrap_or_else(|| Flush { run: Run::new(self.new_run_id()), ..Flush::default() });
        let (engine, version) = (&self.shared.engine, self.shared.version.load_full());
        let mut table = TableBuilder::new(self.sizes.block_bytes);
        for ((key, value), file) in page.rows.iter().zip(files) {
            let value = file.map_or(memtable::value(value.as_ref()), Value::Filed);
            let found = version::find(engine, &version.runs, key, None)?;
            let replaced = found.as_ref().map_or(Value::Deleted, |found| found.value());
            if let Value::Filed(file) = replaced {
                flush.released.push(file.name);
            }
            flush.added_bytes += live_bytes(key, value);
            flush.replaced_bytes += live_bytes(key, replaced);
            if value != Value::Deleted || replaced != Value::Deleted {
                table.push(key, value);
            }
        }
        if let Some(table) = table.write(engine, &mut self.slots, flush.run.next_table())? {
            flush.run.push(table);
        }
        match page.next {
            Some(next) => self.flush = Some(Flush { next: next.to_vec(), ..flush }),
            None => self.finish_flush(flush, &version)?,
        }
        Ok(())
    }

    fn finish_flush(&mut self, flush: Flush, version: &Version) -> Result<(), StateError> {
        let Flush { run, added_bytes, replaced_bytes, released, .. } = flush;
        let debt_bytes = MERGE_PACE * run.bytes;
        if !run.tables.is_empty() {
            let runs = [&[Arc::new(run)], &version.runs[..]].concat();
            let live_bytes = (version.live_bytes + added_bytes).saturating_sub(replaced_bytes);
            self.shared.publish(Version { runs, live_bytes })?;
        }
        self.shared.files.release(released);
        self.shared.memtables.remove_oldest();
        self.plan_merge();
        self.merges.iter_mut().for_each(|merge| merge.debt_bytes += debt_bytes);
        Ok(())
    }

    /// Writes and publishes the next table of a merge.
    fn merge_table(&mut self, index: usize) -> Result<(), StateError> {
        self.reserve()?;
        let (engine, version) = (&self.shared.engine, self.shared.version.load_full());
        let merge = &mut self.merges[index];
        let inputs = version.runs.iter().filter(|run| merge.inputs.contains(&run.id));
        let inputs: Vec<Arc<Run>> = inputs.cloned().collect();
        let output = version.runs.iter().find(|run| run.id == merge.output);
        let mut output = output.map_or_else(|| Run::new(merge.output), |run| Run::clone(run));

        let mut rows = MergedRows::new(engine, &[], &inputs, &[][..]..END)?;
        let mut table = TableBuilder::new(self.sizes.block_bytes);
        let (table_bytes, mut read_bytes) = (self.sizes.table_bytes as u64, 0);
        while table.bytes < table_bytes
            && read_bytes < STEP_TABLES_MAX * table_bytes
            && let Some((key, value)) = rows.row()
        {
            if !(merge.drops_tombstones && value == Value::Deleted) {
                table.push(key, value);
            }
            read_bytes += rows.advance()?;
        }
        if let Some(table) = table.write(engine, &mut self.slots, output.next_table())? {
            output.push(table);
        }

        let next = rows.row().map(|(key, _)| key);
        let (mut runs, mut output) = (Vec::new(), Some(output));
        for run in version.runs.iter().filter(|run| run.id != merge.output) {
            if merge.inputs.contains(&run.id) {
                let (rest, merged) = run.split(next.unwrap_or(END));
                runs.extend(output.take().into_iter().chain([rest]).map(Arc::new));
                self.unused.extend(merged.iter().map(|it| (it.entry, Some(Arc::clone(it)))));
            } else {
                runs.push(Arc::clone(run));
            }
        }
        runs.retain(|run| !run.tables.is_empty());
        merge.debt_bytes = merge.debt_bytes.saturating_sub(read_bytes);
        if next.is_none() {
            self.merges.remove(index);
        }
        self.shared.publish(Version { runs, live_bytes: version.live_bytes })
    }
}

fn live_bytes(key: &[u8], value: Value<'_>) -> u64 {
    if value == Value::Deleted { 0 } else { layout::row_bytes(key, value) as u64 }
}

/// Writes the files of a page's long values, durably. Returns each row's file, if it has one.
///
/// # Errors
/// [`StateError::NoSpace`] if a file found no room: nothing has changed then.
fn write_files(files: &ValueFiles, page: &Page) -> Result<Vec<Option<FileRef>>, StateError> {
    let (mut taken, mut count) = (Vec::<Option<FileRef>>::with_capacity(page.rows.len()), 0_usize);
    for (_, value) in &page.rows {
        let Some(value) = value.as_ref().filter(|value| layout::has_file(value)) else {
            taken.push(None);
            continue;
        };
        match files.take(value) {
            Ok(file) => taken.push(Some(file)),
            Err(error) => {
                files.release(taken.iter().flatten().map(|file| file.name));
                return Err(no_space_or(error));
            }
        }
        count += 1;
        if count.is_multiple_of(UNSYNCED_FILES_MAX) {
            files.sync().map_err(StateError::Io)?;
        }
    }
    files.sync().map_err(StateError::Io)?;
    Ok(taken)
}
