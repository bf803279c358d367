//! What the writer does beside writing: prepares the next segment, switches to it, copies live
//! entries out of the oldest one, and removes what nothing points to.

use std::io;
use std::sync::Arc;

use super::super::frame::{
    ECHO_BYTES, ENTRY_OVERHEAD_BYTES, FRAME_OVERHEAD_BYTES, SMALL_RECORD_BYTES,
};
use super::super::queue::{Room, State};
use super::super::read::read_entry;
use super::super::segment::{SEGMENT_HEADER_BYTES, SPARE_EXTENSION, Segment, header, path_of};
use super::super::tidy::{self, Spare};
use super::super::written::SegmentUse;
use super::aside::{self, Errand, Gone, NextSegment, Outcome};
use super::{Batch, Copied, Current, Prepared, Writer};
use crate::fs::is_no_space;
use crate::log_store::{GroupId, LogEntry, LogPosition};

/// A record that names the oldest segment, in a frame of its own.
const OLDEST_BYTES: u64 = FRAME_OVERHEAD_BYTES + 11;
/// Frames of a segment, at least, if it may be longer: a turn takes four fsyncs more than a frame,
/// three of them aside, and then fewer than one in a hundred.
const FRAMES_MIN: u64 = 512;
/// Copies make a batch longer by this part of it,
const COPY_SHARE: u64 = 4;
/// or by this many bytes, which an fsync hardly feels.
const COPY_BYTES_MIN: u64 = 32 << 10;
/// Slots looked at per batch while searching for entries to copy.
const SCAN_SLOTS_MAX: usize = 16 * 1024;

/// How far the oldest segment has been searched for live entries.
#[derive(Debug, Default)]
pub(in super::super) struct Cursor {
    /// The segment that is being emptied.
    victim: u64,
    /// The next entry to look at; `None` if all have been looked at.
    next: Option<(GroupId, u64)>,
}

/// What a search for an entry of one group came to.
enum Search {
    /// Its index and length.
    Found(u64, u32),
    /// The group has no more.
    End,
    /// As many slots were looked at as may be; it goes on from the cursor.
    Paused,
}

impl Writer {
    /// Whether there is something to do that no caller waits for.
    pub(super) fn has_upkeep(&self) -> bool {
        if 0 < self.notes_left {
            return false;
        }
        self.can_remove()
            || self.must_turn && self.prepared.is_some()
            || self.copy_is_due() && (self.can_copy() || self.turns_for_upkeep())
    }

    /// Whether the next batch frees a segment.
    fn can_remove(&self) -> bool {
        self.oldest < self.written.uses.oldest_needed()
            && self.frame_room() + OLDEST_BYTES <= self.current.free()
            && !self.must_turn
    }

    /// What a frame takes before anything is put into it. Counted wherever upkeep is called due: the
    /// writer would not sleep as long as some is due for which there is no room.
    fn frame_room(&self) -> u64 {
        FRAME_OVERHEAD_BYTES + ECHO_BYTES * self.echo.len() as u64
    }

    /// Whether upkeep alone is reason enough to switch to the next segment.
    pub(super) fn turns_for_upkeep(&self) -> bool {
        let Some(next) = &self.prepared else { return false };
        let opening = self.shared.state.lock().room.opening();
        self.copy_is_due()
            && !self.can_copy()
            && self.copy_room() + self.reserve() + opening <= next.free()
    }

    fn can_copy(&self) -> bool {
        self.frame_room() + self.copy_room() + self.reserve() <= self.current.free()
    }

    /// Room that is taken while copies are chosen: enough for one large entry.
    fn copy_room(&self) -> u64 {
        self.config.segment_bytes / 4
    }

    /// Whether live entries keep the log above its target, and copying them would help: it would
    /// not if most of what copies can fill were live. Or whether they hold up a rewrite, or keep mostly
    /// dead segments on an almost full disk.
    fn copy_is_due(&self) -> bool {
        let uses = &self.written.uses;
        let Some(oldest) = uses.oldest() else { return false };
        let exhausted = self.copying.victim == oldest.segment.number && self.copying.next.is_none();
        let disk_bytes = uses.disk_bytes();
        // A turn for the sake of copies leaves so much empty. If that counted, a log of nothing but
        // copies would never be live enough, and be copied again and again.
        let unfilled_bytes = (self.copy_room() + self.reserve()) * uses.len() as u64;
        let is_oversized = self.config.disk_bytes_target < disk_bytes
            && uses.live_bytes() < disk_bytes.saturating_sub(unfilled_bytes) / 4 * 3;
        let sealed_bytes = disk_bytes.saturating_sub(self.current.length);
        let is_wasteful = self.is_disk_almost_full
            && uses.live_bytes() < sealed_bytes.saturating_sub(unfilled_bytes) / 2;
        let is_rewritten = oldest.segment.number < self.rewrite.below;
        1 < uses.len()
            && !exhausted
            && oldest.live_entries != 0
            && (is_oversized || is_wasteful || is_rewritten)
    }

    /// Takes room in the current segment for upkeep, unless the callers need it.
    pub(super) fn take_room(&self, bytes: u64) -> bool {
        let mut state = self.shared.state.lock();
        let left = state.room.current.saturating_sub(bytes);
        let fits = bytes <= state.room.current
            && state.queued_bytes <= left.max(state.room.prepared_free());
        if fits {
            state.room.current = left;
        }
        fits
    }

    /// Puts into the batch what is due: the number of the oldest segment, and copies.
    pub(super) fn plan_upkeep(&mut self, needed: u64, waiting_bytes: u64, batch: &mut Batch) {
        if 0 < self.notes_left {
            return;
        }
        let oldest = self.written.uses.oldest_needed();
        if self.oldest < oldest
            && !self.must_turn
            && needed + self.frame.length() + OLDEST_BYTES <= self.current.free()
            && self.take_room(OLDEST_BYTES)
        {
            self.frame.oldest(oldest);
            batch.oldest = Some(oldest);
        }
        if !self.copy_is_due() {
            return;
        }
        let free = self.current.free().saturating_sub(self.frame.length());
        if needed + self.copy_room() + self.reserve() <= free && self.take_room(self.copy_room()) {
            batch.copies = self.plan_copies(self.copy_budget(waiting_bytes));
            for copied in &mut batch.copies {
                let position = copied.position();
                self.frame.copy(copied.group, position.index, 1);
                copied.at = self.frame.entry(copied.group, position, &copied.entry.content);
            }
        }
    }

    fn reserve(&self) -> u64 {
        self.config.segment_bytes / 16
    }

    /// Bytes of copies beside changes of so many bytes. Their callers wait for the copies too, so these are
    /// few, until the log is half as large again as it should be.
    fn copy_budget(&self, waiting_bytes: u64) -> u64 {
        let is_urgent = self.config.disk_bytes_target < self.written.uses.disk_bytes() / 3 * 2;
        if waiting_bytes == 0 || is_urgent {
            return self.config.copy_bytes_max;
        }
        (waiting_bytes / COPY_SHARE).max(COPY_BYTES_MIN).min(self.config.copy_bytes_max)
    }

    /// Live entries of the oldest segment, in order: of so many bytes, or a single longer one.
    fn plan_copies(&mut self, bytes_max: u64) -> Vec<Copied> {
        let Some(oldest) = self.written.uses.oldest() else { return vec![] };
        let victim = oldest.segment.number;
        if self.copying.victim != victim {
            let next = self.written.groups.keys().next().map(|group| (*group, 0));
            self.copying = Cursor { victim, next };
        }
        let mut copies = Vec::new();
        let mut bytes = 0;
        let mut slots_left = SCAN_SLOTS_MAX;
        while let Some((group, from)) = self.copying.next {
            let (index, length) = match self.next_in(victim, group, from, &mut slots_left) {
                Search::Found(index, length) => (index, length),
                Search::End => {
                    let mut after = self.written.groups.range(group..);
                    let after = after.find(|(other, _)| **other != group);
                    self.copying.next = after.map(|(other, _)| (*other, 0));
                    continue;
                }
                Search::Paused => break,
            };
            let cost = u64::from(length) + SMALL_RECORD_BYTES + ENTRY_OVERHEAD_BYTES;
            if bytes_max < bytes + cost && !copies.is_empty() {
                break;
            }
            if self.copy_room() < cost + FRAME_OVERHEAD_BYTES {
                // It keeps its segment alive. Its group's next purge frees both.
                self.copying.next = Some((group, index + 1));
                continue;
            }
            bytes += cost;
            self.copying.next = Some((group, index + 1));
            copies.extend(self.fetch(victim, group, index));
        }
        copies
    }

    /// The next entry of a group, at or after an index, that is in a segment.
    fn next_in(
        &mut self,
        victim: u64,
        group: GroupId,
        from: u64,
        slots_left: &mut usize,
    ) -> Search {
        let Some(state) = self.written.groups.get(&group) else { return Search::End };
        let skipped = usize::try_from(from.saturating_sub(state.first)).unwrap_or(usize::MAX);
        let skipped = skipped.min(state.slots.len());
        for (index, home) in (state.first + skipped as u64..).zip(state.slots.range(skipped..)) {
            if *slots_left == 0 {
                self.copying.next = Some((group, index));
                return Search::Paused;
            }
            *slots_left -= 1;
            if home.segment == victim {
                return Search::Found(index, home.length);
            }
        }
        Search::End
    }

    /// Reads an entry that is to be copied. `None` if readers no longer see it there: then the
    /// change that removes it is in the queue. `None` too if it is damaged: it stays where it is,
    /// with its segment, so that its reader learns of the damage and not of a missing entry, until its
    /// group purges it ([`crate::LogStore::damaged_groups`]).
    fn fetch(&self, victim: u64, group: GroupId, index: u64) -> Option<Copied> {
        let state = self.shared.state.lock();
        let slot = state.index.groups.get(&group)?.slot(index)?;
        let segment = slot.segment.as_ref().filter(|segment| segment.number == victim)?;
        let (segment, offset, length) = (Arc::clone(segment), slot.offset, slot.length);
        let position = LogPosition { term: slot.term, index };
        let content = slot.content.clone();
        drop(state);
        let content = match content {
            Some(content) => content,
            None => match read_entry(group, position, &segment, offset, length) {
                Ok(content) => content,
                Err(error) => {
                    tracing::error!(%error, ?group, index, "an entry cannot be copied forward");
                    // An unreadable sector pins the log as a rotten one does.
                    self.shared.note_damage(group, index);
                    return None;
                }
            },
        };
        Some(Copied::new(group, LogEntry { position, content }, (victim, offset), 0))
    }

    /// Seals the current segment and goes on in the prepared one, whose opening is yet to come.
    pub(super) fn turn_over(&mut self) -> io::Result<()> {
        let Some(next) = self.prepared.take() else {
            return Err(io::Error::other("no segment is prepared"));
        };
        if !self.current.sealed {
            self.frame.begin();
            self.frame.seal(next.segment.number);
            self.offsets.clear();
            self.write_frame()?;
            self.echo.clear();
            self.shared.state.lock().stats.fsyncs += 1;
        }
        self.written.uses.push(Arc::clone(&next.segment), next.length);
        self.shared.state.lock().current = Arc::clone(&next.segment);
        self.current = Current {
            segment: next.segment,
            length: next.length,
            offset: SEGMENT_HEADER_BYTES,
            sealed: false,
            began_at: SEGMENT_HEADER_BYTES,
            frames: 0,
        };
        self.must_turn = false;
        Ok(())
    }

    /// Prepares the next segment in good time, or makes it larger for a change that needs it.
    pub(in super::super) fn prepare_ahead(&mut self) -> io::Result<()> {
        let room = self.shared.state.lock().room;
        self.is_disk_almost_full = room.spare_bytes_max == 0;
        self.advance_rewrite(&room)?;
        let is_awaited = self.must_turn || self.free(&room) < room.wanted;
        let made = match self.take_in(is_awaited) {
            Err(error) if !is_awaited || !is_no_space(&error) => Err(error),
            // Whoever waits gets a new attempt: there may be space by now.
            Ok(()) | Err(_) => self.provide(&room, is_awaited),
        };
        if made.is_ok() && room.wanted == 0 {
            return Ok(());
        }
        let mut state = self.shared.state.lock();
        if let Err(error) = made {
            if !is_no_space(&error) {
                return Err(error);
            }
            let was_short = std::mem::replace(&mut self.short_of_space, true);
            if self.can_remove() {
                // Whoever waits goes on waiting: space is about to be freed. What needs none goes on, too.
                self.show_room(&mut state);
                return Ok(());
            }
            if !was_short {
                tracing::warn!(%error, dir = %self.dir.display(), "no space for the next segment");
            }
            // Nobody is refused for an attempt that nobody waited for.
            state.room.failures += u64::from(is_awaited);
        }
        state.room.wanted = 0;
        self.show_room(&mut state);
        drop(state);
        self.shared.room.notify_all();
        Ok(())
    }

    /// The most that changes can take, in the current segment or in the next one.
    fn free(&self, room: &Room) -> u64 {
        let next = self.prepared.as_ref().map_or(0, Prepared::free);
        self.current.free().max(next.saturating_sub(room.opening()))
    }

    /// Makes the next segment, or makes it longer, if that is due.
    fn provide(&mut self, room: &Room, is_awaited: bool) -> io::Result<()> {
        if self.is_busy_aside() {
            return Ok(());
        }
        let half_full = self.current.free() < self.current.length / 2;
        if self.prepared.is_none() && (half_full || is_awaited) {
            return self.make_next(room.wanted + room.opening(), is_awaited);
        }
        if let Some(next) = &self.prepared
            && (self.free(room) < room.wanted || next.free() < 2 * room.opening())
        {
            let (segment, length) = (Arc::clone(&next.segment), next.length);
            return self.lengthen(segment, length, room.wanted + 2 * room.opening());
        }
        self.trim_spares(room)
    }

    fn make_next(&mut self, wanted: u64, is_awaited: bool) -> io::Result<()> {
        let least = wanted + self.reserve() + SEGMENT_HEADER_BYTES + super::SEAL_BYTES;
        let length_min = self.config.segment_bytes.max(least.next_multiple_of(4096));
        let spares = self.take_spares();
        let next = NextSegment {
            fs: Arc::clone(&self.fs),
            dir: self.dir.clone(),
            log_id: self.log_id,
            number: self.number_next,
            length: self.paced_length().max(length_min),
            length_min,
            bytes_left: self.bytes_left(),
            spares,
        };
        self.run_errand(Box::new(move || next.make().map(Some)), is_awaited)
    }

    /// Has an errand done: beside the writer, unless somebody waits for it.
    fn run_errand(&mut self, errand: Errand, is_awaited: bool) -> io::Result<()> {
        if let Some(aside) = &mut self.aside
            && !is_awaited
        {
            return aside.send(errand);
        }
        self.note_done(errand())
    }

    /// Whether an errand is under way.
    pub(super) fn is_busy_aside(&self) -> bool {
        self.aside.as_ref().is_some_and(|aside| aside.is_busy)
    }

    /// Takes in what came of the errand under way, if it is done or somebody waits for it.
    pub(super) fn take_in(&mut self, is_awaited: bool) -> io::Result<()> {
        match self.aside.as_mut().and_then(|aside| aside.outcome(is_awaited)) {
            Some(outcome) => self.note_done(outcome),
            None => Ok(()),
        }
    }

    fn note_done(&mut self, outcome: Outcome) -> io::Result<()> {
        if let Some(next) = outcome? {
            self.prepared = Some(next);
            self.number_next += 1;
            self.short_of_space = false;
        }
        self.show_room(&mut self.shared.state.lock());
        Ok(())
    }

    /// How long the next segment should be, by the frames that this one takes: twice as long if they
    /// are few, half as long if they are very many.
    fn paced_length(&self) -> u64 {
        let Current { length, offset, began_at, frames, .. } = self.current;
        let config = &self.config;
        let bytes = offset.saturating_sub(began_at);
        if bytes < length / 4 {
            return config.segment_bytes; // Too little to tell: made early, for one large change.
        }
        let paced = match frames.saturating_mul(length) / bytes {
            frames if frames < FRAMES_MIN => length.saturating_mul(2),
            frames if 4 * FRAMES_MIN < frames => (length / 2).next_multiple_of(4096),
            _ => length,
        };
        paced.clamp(config.segment_bytes, config.segment_bytes_max)
    }

    /// Removes a spare file if there are too many for the disk, for the log's target, or for a log that is
    /// idle. One at a time: the writer may have to wait for the errand.
    fn trim_spares(&mut self, room: &Room) -> io::Result<()> {
        let all_max = (self.config.disk_bytes_target / 4).saturating_mul(5);
        let left = all_max.saturating_sub(self.written.uses.disk_bytes());
        let is_surplus = self.marked || room.spare_bytes_max.min(left) < self.spare_bytes();
        if self.spares.len() <= 1 || !is_surplus {
            return Ok(());
        }
        let (fs, spare) = (Arc::clone(&self.fs), self.spares.remove(0));
        self.run_errand(Box::new(move || tidy::remove_spares(&*fs, [spare]).map(|()| None)), false)
    }

    /// The spare files that are used or removed for more room in the log: all of them if space is short.
    fn take_spares(&mut self) -> Vec<Spare> {
        let kept = if self.short_of_space { 0 } else { self.spares.len().saturating_sub(1) };
        self.spares.split_off(kept)
    }

    fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.length).sum()
    }

    fn lengthen(&mut self, segment: Arc<Segment>, length: u64, wanted: u64) -> io::Result<()> {
        let least = wanted + self.reserve() + SEGMENT_HEADER_BYTES + super::SEAL_BYTES;
        let longer = least.next_multiple_of(4096);
        if longer <= length {
            return Ok(());
        }
        let spares = self.take_spares();
        tidy::remove_spares(&*self.fs, spares)?;
        aside::within_bound(longer - length, self.bytes_left())?;
        segment.file.allocate(longer)?;
        // The file first: a header that is durable never promises a length that is not.
        segment.file.sync_data()?;
        segment.file.write_at(&header(self.log_id, segment.number, longer), 0)?;
        segment.file.sync_data()?;
        self.prepared = Some(Prepared { segment, length: longer });
        self.show_room(&mut self.shared.state.lock());
        Ok(())
    }

    /// Bytes that the log may still take on disk.
    fn bytes_left(&self) -> u64 {
        let next = self.prepared.as_ref().map_or(0, |next| next.length);
        self.config
            .disk_bytes_max
            .saturating_sub(self.written.uses.disk_bytes() + next + self.spare_bytes())
    }

    /// Removes the segments before `oldest`, which the disk now says is the oldest.
    pub(super) fn remove_below(&mut self, oldest: u64) -> io::Result<()> {
        self.oldest = oldest;
        if self.written.uses.oldest().is_none_or(|found| oldest <= found.segment.number) {
            return Ok(());
        }
        match self.take_in(true) {
            Err(error) if !is_no_space(&error) => return Err(error),
            // For a segment that could not be made, space is freed now.
            Ok(()) | Err(_) => {}
        }
        let mut files = Vec::new();
        while self.written.uses.oldest().is_some_and(|found| found.segment.number < oldest)
            && let Some(SegmentUse { segment, length, .. }) = self.written.uses.pop_oldest()
        {
            let number = segment.number;
            // Whoever still reads it goes on reading it: only a file of nobody is written again.
            let file = Arc::into_inner(segment).map(|segment| segment.file);
            // Segments grow and shrink: what was as long as the current one is likely to be
            // wanted again.
            let is_spare = file.is_some()
                && self.spare_bytes() < self.config.disk_bytes_target
                && self.number_own <= number
                && length == self.current.length
                && !self.short_of_space;
            let path = path_of(&self.dir, number);
            if is_spare {
                let path = path.with_extension(SPARE_EXTENSION);
                self.spares.extend(file.clone().map(|file| Spare { path, file, length }));
            }
            files.push(Gone { path, is_spare, file });
        }
        let (fs, dir) = (Arc::clone(&self.fs), self.dir.clone());
        // Some file systems need space to remove a file. What is not removed then is on no list any more,
        // so that is no lack of space which passes.
        let remove = move || aside::remove(&*fs, &dir, files).map_err(io::Error::other);
        self.run_errand(Box::new(move || remove().map(|()| None)), false)
    }

    pub(in super::super) fn show_room(&self, state: &mut State) {
        let next = self.prepared.as_ref();
        state.room.current = self.current.free();
        state.room.prepared = next.map_or(0, Prepared::free);
        state.stats.bytes_written = self.bytes_written;
        state.stats.segments = self.written.uses.len() as u64 + u64::from(next.is_some());
        state.stats.disk_bytes = self.written.uses.disk_bytes()
            + next.map_or(0, |next| next.length)
            + self.spare_bytes();
        state.stats.disk_bytes_max = Some(self.config.disk_bytes_max);
    }
}
