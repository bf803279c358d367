//! Raises a data directory from a format in which no node runs any more to the previous release's.
//!
//! Only the stamp changes here. Each store converts its old bytes when it meets them, and resumes after
//! a crash. But a stamp spreads in the handshakes, so one migrated node would finalize a running older
//! cluster and lock its older nodes out. So the peers are asked first, by a call that spreads no stamp.
//!
//! A directory without a stamp is treated alike. If it has lost the stamp of a finalized cluster, its
//! data is read all the same, and the first handshake or `cluster finalize` raises the stamp again.
//!
//! Not here: the stamp's file (`data_format`), the stamp of a node that joins (`consensus::host::join`).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anchorhold_consensus::{Dial, PREVIOUS_FORMAT};
use anchorhold_model::NodeId;
use anchorhold_proto::peer_v1::ProtocolRange;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use futures::future::join_all;
use tonic::Code;

use crate::data_format::{self, DATA_FORMAT, UNSTAMPED_FORMAT};
use crate::error::NodeError;

/// Longest wait for the peers, which are all asked at once. One that is silent counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Migrates a directory, if it needs that. Call it before any store is opened.
/// `peers` are the addresses (`host:port`) at which the other nodes may run.
///
/// # Errors
/// [`NodeError::OlderClusterRuns`], and nothing was changed; or the stamp cannot be read or written.
pub(crate) async fn run(
    dir: &Path,
    peers: BTreeSet<String>,
    dial: &dyn Dial,
) -> Result<(), NodeError> {
    let found = data_format::of(dir)?;
    if PREVIOUS_FORMAT <= found {
        return Ok(());
    }
    let formats = join_all(peers.iter().map(|address| format_at(address, dial))).await;
    for (address, format) in peers.into_iter().zip(formats) {
        if let Some(format) = format.filter(|format| *format < PREVIOUS_FORMAT) {
            return Err(NodeError::OlderClusterRuns { address, format });
        }
    }
    data_format::write(dir, PREVIOUS_FORMAT)?;
    tracing::info!(from = found, to = PREVIOUS_FORMAT, "raised the format of the data directory");
    Ok(())
}

/// The format stamp of the node at an address; `None` if no node answers there.
async fn format_at(address: &str, dial: &dyn Dial) -> Option<u32> {
    let mut client = PeerClient::new(dial.probe_channel(NodeId(0), address).ok()?);
    let own = ProtocolRange { min: PREVIOUS_FORMAT, max: DATA_FORMAT };
    match tokio::time::timeout(ASK_TIMEOUT, client.get_protocol(own)).await.ok()? {
        Ok(offered) => Some(offered.into_inner().min),
        // The first release has neither this method nor a stamp.
        Err(status) => (status.code() == Code::Unimplemented).then_some(UNSTAMPED_FORMAT),
    }
}
