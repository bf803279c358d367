//! Feature maps of the size that hosting makes, stored while a zone is down.

use super::*;

/// Maps of one proof.
const MAPS: u8 = 8;
const MAP_BYTES: usize = 500_000;

/// What became of the maps.
#[derive(Default)]
pub(super) struct Maps {
    pub(super) acknowledged: usize,
    /// Anchors whose acknowledged map did not read back whole.
    pub(super) lost: Vec<String>,
    /// Writes that failed in the end.
    pub(super) failed: Vec<String>,
}

fn map(number: u8) -> v1::FeatureMap {
    let content = [number, 1, 2, 3].repeat(MAP_BYTES / 4).into();
    v1::FeatureMap { format: format!("{TAG}/1"), content }
}

async fn store(client: &Client, place: &Pose, number: u8) -> Result<String, ClientError> {
    let (pose, tags) = (Some(convert::pose_to_wire(place)), vec![TAG.to_owned()]);
    let created = client.create_anchor(v1::Anchor { pose, tags, ..Default::default() }).await?;
    let id = created.anchor.unwrap_or_default().id;
    let feature_map = Some(map(number));
    let request = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    client.set_feature_map(request).await.map(|_| id)
}

/// Stores maps at some of these places, one after the other within `time`, and reads them back.
///
/// # Errors
/// If a read gets no answer.
pub(super) async fn run(client: &Client, places: &[Pose], time: Duration) -> anyhow::Result<Maps> {
    let (mut maps, mut stored) = (Maps::default(), Vec::new());
    let places = places.iter().cycle().step_by(places.len() / usize::from(MAPS) + 1);
    for (number, place) in (0..MAPS).zip(places) {
        let (written, ()) =
            tokio::join!(store(client, place, number), sleep(time / u32::from(MAPS)));
        match written {
            Ok(id) => stored.push((id, number)),
            Err(error) => maps.failed.push(error.to_string()),
        }
    }
    maps.acknowledged = stored.len();
    for (id, number) in stored {
        let request = v1::GetFeatureMapRequest { id: id.clone(), read: None };
        let found = match client.get_feature_map(request).await {
            Ok(reply) => reply.feature_map,
            Err(error) if error.code() == tonic::Code::NotFound => None,
            Err(error) => return Err(error.into()),
        };
        maps.lost.extend((found != Some(map(number))).then_some(id));
    }
    Ok(maps)
}
