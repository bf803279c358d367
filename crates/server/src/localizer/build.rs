//! Runs the steps of a build on the localizer's pool.
//!
//! Between steps other calls get the thread, and the build ends if its deadline has passed or its caller has
//! left.
//!
//! Not here: the steps (`device`), reading the map that is extended (`api`).

use std::sync::Arc;

use anchorhold_device::build::Build;
use anchorhold_mapping::Aliked;
use anchorhold_proto::{Failure, v1};

use super::aliked::{Image, PartBuild};
use super::pool::Turn;
use crate::protocol::ShardError;

/// Why no map was built.
pub(crate) enum BuildError {
    /// There was no thread or no time.
    Pool(ShardError),
    /// The request gives no map.
    Input(Failure),
}

impl From<ShardError> for BuildError {
    fn from(error: ShardError) -> Self {
        Self::Pool(error)
    }
}

impl From<Failure> for BuildError {
    fn from(failure: Failure) -> Self {
        Self::Input(failure)
    }
}

/// The response, without an etag. With a network, the map gets an ALIKED part.
pub(super) async fn run(
    build: Build,
    network: Option<Arc<Aliked>>,
    turn: &Turn<'_>,
) -> Result<v1::BuildMapResponse, BuildError> {
    let mut build = Box::new(if network.is_some() { build.keeping_frames() } else { build });
    let built = loop {
        let step;
        (step, build) = turn.run(move |_| (build.step(), build)).await?;
        if let Some(built) = step? {
            break built;
        }
    };
    let mut aliked = None;
    if let Some(network) = network {
        let frames = build.take_frames().into_iter();
        let images = frames.map(|frame| Image::new(&frame.query, frame.pixels)).collect();
        let (poses, pairs) = (built.poses.clone(), build.chosen_pairs().to_vec());
        let (part, room) = (PartBuild { network, images, poses, pairs }, build.aliked_room(&built));
        aliked = part.run(turn, room, &mut build.warnings).await;
    }
    Ok(turn.run(move |_| build.respond(built, aliked)).await??)
}
