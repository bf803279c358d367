//! An anchor's feature map, wherever the anchor's shard is.

use anchorhold_consensus::MappedAnchor;
use anchorhold_model::AnchorId;
use anchorhold_proto::convert::ReadSpec;
use anchorhold_proto::{Failure, Reason};

use super::{Asked, Contributions, ROUTINGS_MAX, read_at};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{ShardError, ShardReply, ShardRequest};

impl Core {
    /// Reads an anchor and its feature map as they were at one moment.
    ///
    /// # Errors
    /// A [`Failure`] if the shard does not answer.
    pub async fn feature_map(
        &self,
        id: AnchorId,
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> Result<(Option<MappedAnchor>, Contributions), Failure> {
        for _ in 0..ROUTINGS_MAX {
            let shard = self.routes.table().of_key(id.key()).cloned();
            let shard = shard.ok_or_else(|| self.failure(&ShardError::NoReplica, None))?;
            let read = read_at(&shard, read)?;
            let request = ShardRequest::GetFeatureMap { id, read };
            match self.ask(&shard, request, deadline).await {
                Ok(ShardReply::GotFeatureMap { found, served }) => {
                    let mut contributions = Contributions::default();
                    contributions.note(served);
                    return Ok((found, contributions));
                }
                answer => match self.asked(&shard, answer, read) {
                    Asked::Failed(failure) => return Err(failure),
                    Asked::Moved if deadline.has_passed() => break,
                    Asked::Moved => {}
                },
            }
        }
        Err(Failure::new(Reason::StaleEpoch, "the shards keep changing; try again"))
    }
}
