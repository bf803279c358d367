//! A connection for calls to a peer, which is made when it is needed and replaced when it goes quiet.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Place;
use crate::seams::Dial;

/// After this long without a response, new calls get a new connection. Those in flight keep the old
/// one, which may only be slow.
const REPLACE_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct ChannelSlot(Mutex<Option<OpenChannel>>);

struct OpenChannel {
    address: Arc<String>,
    channel: Channel,
    /// When the first call since the last response began.
    waiting_since: Option<Instant>,
}

impl ChannelSlot {
    /// The channel for a call that begins now.
    pub(super) fn get(&self, place: &Place, dial: &dyn Dial) -> Result<Channel, String> {
        let (address, now) = (place.address.load_full(), Instant::now());
        let timeout = REPLACE_AFTER + place.liveness.slack();
        let mut slot = self.0.lock();
        if let Some(open) = &mut *slot
            && open.address == address
            && now < *open.waiting_since.get_or_insert(now) + timeout
        {
            return Ok(open.channel.clone());
        }
        let channel = place.dial(dial)?;
        *slot = Some(OpenChannel { address, channel: channel.clone(), waiting_since: Some(now) });
        Ok(channel)
    }

    pub(super) fn note_response(&self) {
        if let Some(open) = &mut *self.0.lock() {
            open.waiting_since = None;
        }
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }
}
