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
use anchorhold_tls::HandshakeError;
use futures::future::join_all;
use tonic::Code;

use crate::data_format::{self, DATA_FORMAT, UNSTAMPED_FORMAT};
use crate::error::NodeError;

/// Longest wait for the peers, which are all asked at once. One that is silent counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a directory needs [`run`]. Changes nothing. `peers` are the addresses (`host:port`) at which the
/// other nodes may run.
///
/// # Errors
/// If it needs that and must not have it, because an older cluster runs or may run; or the stamp cannot be read.
pub(crate) async fn check(
    dir: &Path,
    peers: BTreeSet<String>,
    dial: &dyn Dial,
) -> Result<bool, NodeError> {
    if PREVIOUS_FORMAT <= data_format::of(dir)? {
        return Ok(false);
    }
    let checks = join_all(peers.into_iter().map(|address| check_peer(address, dial))).await;
    checks.into_iter().collect::<Result<(), _>>().map(|()| true)
}

/// Migrates a directory. Call it before any store is opened.
///
/// # Errors
/// If the stamp cannot be written.
pub(crate) fn run(dir: &Path) -> Result<(), NodeError> {
    data_format::write(dir, PREVIOUS_FORMAT)?;
    tracing::info!(to = PREVIOUS_FORMAT, "raised the format of the data directory");
    Ok(())
}

async fn check_peer(address: String, dial: &dyn Dial) -> Result<(), NodeError> {
    let Ok(channel) = dial.probe_channel(NodeId(0), &address) else { return Ok(()) };
    let own = ProtocolRange { min: PREVIOUS_FORMAT, max: DATA_FORMAT };
    let mut client = PeerClient::new(channel);
    let format = match tokio::time::timeout(ASK_TIMEOUT, client.get_protocol(own)).await {
        Ok(Ok(offered)) => offered.into_inner().min,
        // The first release has neither this method nor a stamp.
        Ok(Err(status)) if status.code() == Code::Unimplemented => UNSTAMPED_FORMAT,
        Ok(Err(status)) => {
            let refusal = HandshakeError::find(&status).filter(|it| it.is_permanent());
            let reason = refusal.map(|it| it.to_string());
            return reason
                .map_or(Ok(()), |reason| Err(NodeError::PeerUnchecked { address, reason }));
        }
        Err(_) => return Ok(()),
    };
    if format < PREVIOUS_FORMAT {
        Err(NodeError::OlderClusterRuns { address, format })
    } else {
        Ok(())
    }
}
