//! The demo's localization: a rendered scene is mapped, and another view of it is found.
//!
//! The anchor is deleted afterwards, so the demo's account holds only what was loaded. The photos stay in
//! the data directory, for the commands of `docs/localization.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anchorhold_client::{Client, v1};
use anchorhold_localization::{LandmarkMap, Query};
use anchorhold_photos::{ExtractConfig, MapConfig, Photo, PosedPhoto, Scene, build_map, extract};
use anchorhold_proto::convert::{landmark_map_to_wire, observation_to_wire, transform_from_wire};
use anyhow::Context as _;
use serde::Serialize;

/// How the pose that was found compares with the one that the view was rendered from.
#[derive(Serialize)]
pub(super) struct Outcome {
    /// The folder of the rendered photos and their COLMAP model.
    rendered_scene: PathBuf,
    photos: usize,
    landmarks: usize,
    inliers: usize,
    position_error_m: f64,
    rotation_error_deg: f64,
}

struct Prepared {
    photos: usize,
    map: LandmarkMap,
    query: Query,
    truth: PosedPhoto,
}

/// Maps the scene, and localizes one view through the cluster.
///
/// # Errors
/// If the files cannot be written, the cluster fails, or the view is not found.
pub(super) async fn run(client: &Client, data_dir: &Path) -> anyhow::Result<Outcome> {
    let folder = data_dir.join("scene");
    let Prepared { photos, map, query, truth } = tokio::task::block_in_place(|| prepare(&folder))?;
    let anchor = v1::Anchor {
        pose: Some(v1::Pose::on_earth(0.0, 0.0, 0.0)),
        properties: BTreeMap::from([("name".to_owned(), "rendered scene".to_owned())]),
        ..v1::Anchor::default()
    };
    let id = client.create_anchor(anchor).await?.anchor.unwrap_or_default().id;
    let localized = async {
        let feature_map = Some(landmark_map_to_wire(&map, None));
        client
            .set_feature_map(v1::SetFeatureMapRequest {
                id: id.clone(),
                feature_map,
                ..Default::default()
            })
            .await?;
        let prior =
            v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(0.0, 0.0, 20.0));
        let observation = Some(observation_to_wire(&query));
        client
            .localize(v1::LocalizeRequest { observation, prior: Some(prior), ..Default::default() })
            .await
    };
    let localized = localized.await;
    client.delete_anchor(id.as_str()).await?;
    let response = localized?;
    let why = || response.misses.first().map_or("", |miss| &miss.message);
    let found = response
        .anchors
        .first()
        .with_context(|| format!("the rendered view was not found: {}", why()))?;
    let pose = transform_from_wire(found.anchor_from_camera.unwrap_or_default());
    let error = truth.anchor_from_camera.inv_mul(&pose);
    Ok(Outcome {
        rendered_scene: folder,
        photos,
        landmarks: map.len(),
        inliers: found.inlier_keypoints.len(),
        position_error_m: error.translation.vector.norm(),
        rotation_error_deg: error.rotation.angle().to_degrees(),
    })
}

fn prepare(folder: &Path) -> anyhow::Result<Prepared> {
    let files = Scene::new(1).write(folder)?;
    let map = build_map(&files.model, &MapConfig::default(), &|_| ())?.map;
    let truth = files.queries.into_iter().next().context("the scene has no view to find")?;
    let features = extract(&Photo::open(&truth.path)?, &ExtractConfig::default())?;
    let query = Query::new(features, truth.camera.clone(), 0.0, None)?;
    Ok(Prepared { photos: files.model.photos.len(), map, query, truth })
}

impl Outcome {
    pub(super) fn text(&self) -> String {
        format!(
            "Localized a camera in a rendered scene (no real photos): {} views gave a map of {} landmarks, and\n\
             another view was found with {} inliers, {:.1} mm and {:.2}° from where it was rendered.\n\
             The views and their COLMAP model are in {}",
            self.photos,
            self.landmarks,
            self.inliers,
            self.position_error_m * 1e3,
            self.rotation_error_deg,
            self.rendered_scene.display()
        )
    }
}
