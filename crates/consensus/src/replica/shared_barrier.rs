//! Lets the linearizable reads of one call share one confirmation, which is requested in advance.
//!
//! A call that reads many shards sends all their requests at once, so they share frames. Nothing waits,
//! and no timer runs, until a read needs the confirmation: one that is never needed cannot delay the call.
//!
//! Invariant: a barrier begins after its call has arrived, and confirms reads of its own replica only.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::Replica;
use super::read_quorum::ReadQuorum;
use crate::error::ReadError;

/// The read barrier of one call at one replica. It must not be used for a call that arrives later.
pub struct SharedBarrier {
    replica: Weak<Replica>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
enum Progress {
    /// The next read asks by itself.
    #[default]
    Unasked,
    /// The requests were sent just after this monotonic time.
    Asked(Duration, ReadQuorum),
    /// A quorum has confirmed this read index.
    Confirmed(u64),
}

impl SharedBarrier {
    /// Sends the requests, unless the replica needs an election or a round of heartbeats first.
    pub fn begin(replica: &Arc<Replica>) -> Self {
        let asked = replica.freshness.now();
        let quorum = replica.has_live_leader().then(|| ReadQuorum::ask(replica)).flatten();
        let progress = quorum.map_or(Progress::Unasked, |quorum| Progress::Asked(asked, quorum));
        Self { replica: Arc::downgrade(replica), progress: Mutex::new(progress) }
    }

    /// Makes the next read ask anew, because it must see an entry that was committed during the call.
    pub fn reset(&self) {
        *self.progress.lock() = Progress::Unasked;
    }

    /// Whether it began at this replica, and not at one that this has replaced.
    pub(super) fn is_of(&self, replica: &Replica) -> bool {
        std::ptr::eq(self.replica.as_ptr(), replica)
    }

    /// The read index of the call. After a failure, the next read asks anew.
    pub(super) async fn index(
        &self,
        replica: &Replica,
        deadline: Duration,
    ) -> Result<u64, ReadError> {
        let progress = std::mem::take(&mut *self.progress.lock());
        let index = match progress {
            Progress::Unasked => replica.confirm_until(deadline, None).await?.index,
            Progress::Asked(asked, quorum) => {
                replica.confirm_until(deadline, Some((asked, quorum))).await?.index
            }
            Progress::Confirmed(index) => index,
        };
        *self.progress.lock() = Progress::Confirmed(index);
        Ok(index)
    }
}
