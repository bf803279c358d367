//! Tells the audit log who has deleted how many anchors or feature maps.

use anchorhold_model::{Outcome, Write};
use anchorhold_proto::{Failure, Reason};

use super::{Call, audit_event};
use crate::audit::{AuditLog, Event};
use crate::coordinator::RoutedWrite;

/// Deletes that are under way. They are logged when this is dropped: they may take effect although
/// their caller has left. A call that has certainly deleted nothing is not logged.
pub(crate) struct Deletes<'a> {
    log: &'a AuditLog,
    event: Box<Event>,
    deleted: usize,
    unknown: usize,
}

impl<'a> Deletes<'a> {
    /// `None` unless there is an audit log and the writes are deletes.
    pub(crate) fn begin(call: &'a Call, writes: &[RoutedWrite]) -> Option<Self> {
        let (log, attempt) = call.audit.as_ref()?;
        let first = &writes.first()?.write;
        let first = if let Write::Guarded { write, .. } = first { &**write } else { first };
        if !matches!(
            first,
            Write::Delete { .. } | Write::Erase { .. } | Write::SetFeatureMap { map: None, .. }
        ) {
            return None;
        }
        let event = audit_event::event(*attempt, "CANCELLED", audit_event::caller(&call.caller));
        Some(Self { log, event: Box::new(event), deleted: 0, unknown: writes.len() })
    }

    pub(crate) fn finish(mut self, outcomes: &[Result<Outcome, Failure>]) {
        let done = outcomes.iter().flatten().filter(|it| !matches!(it, Outcome::Rejected(_)));
        let failures = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        self.deleted = done.count();
        self.unknown = failures.filter(|failure| failure.reason == Reason::CommitUnknown).count();
        self.event.result = if self.unknown == 0 { "OK" } else { Reason::CommitUnknown.as_str() };
    }
}

impl Drop for Deletes<'_> {
    fn drop(&mut self) {
        if self.deleted + self.unknown == 0 {
            return;
        }
        self.event.target.insert("count".to_owned(), self.deleted.into());
        if 0 < self.unknown {
            self.event.target.insert("count_unknown".to_owned(), self.unknown.into());
        }
        self.log.delete(&self.event);
    }
}
