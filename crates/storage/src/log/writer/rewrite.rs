//! Replaces all files of the log, so that none holds an entry that was purged.
//!
//! A recycled segment keeps its old frames behind the new ones, and so does a spare file. So a rewrite
//! names the first segment that is yet to be made, removes the spares, and recycles no earlier segment. The
//! ordinary upkeep does the rest: it turns until that segment is reached, copies the live entries out of
//! the earlier ones, and removes them. Nothing new is written to disk, so a power cut meets no new state.

use std::io;

use super::super::queue::Room;
use super::super::tidy;
use super::Writer;
use crate::fs::is_no_space;

/// The last rewrite that has begun.
#[derive(Debug, Default)]
pub(in super::super) struct Rewrite {
    /// Its place among those that were asked for.
    number: u64,
    /// The segments before this one are to go.
    pub(super) below: u64,
    /// Whether `must_turn` was set for its sake alone.
    wants_turn: bool,
}

impl Writer {
    /// Begins a rewrite that was asked for, and says when it is done. Each call takes at most one step.
    pub(super) fn advance_rewrite(&mut self, room: &Room) -> io::Result<()> {
        if room.rewrites_done == room.rewrites_asked {
            return Ok(());
        }
        let is_new = self.rewrite.number < room.rewrites_asked;
        let is_empty = |writer: &Self| {
            writer.written.uses.oldest().is_none_or(|it| writer.rewrite.below <= it.segment.number)
        };
        if is_new || is_empty(self) {
            // An errand may be recycling a spare, or removing the last old segments.
            match self.take_in(true) {
                Err(error) if !is_no_space(&error) => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        if is_new {
            (self.rewrite.number, self.rewrite.below) = (room.rewrites_asked, self.number_next);
            self.number_own = self.number_next;
            tidy::remove_spares(&*self.fs, std::mem::take(&mut self.spares))?;
        }
        // A turn that is due keeps segments from being removed, so it must not stay due on a full disk.
        let is_old = self.current.segment.number < self.rewrite.below;
        if is_old && (is_new || !self.short_of_space) {
            self.rewrite.wants_turn |= !std::mem::replace(&mut self.must_turn, true);
        } else if std::mem::take(&mut self.rewrite.wants_turn) {
            self.must_turn = false;
        }
        if is_empty(self) {
            self.shared.state.lock().room.rewrites_done = self.rewrite.number;
        }
        Ok(())
    }
}
