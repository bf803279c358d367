//! The room that the demo keeps: a local space with the rendered scene's anchor, and notes that link to it.

use std::path::{Path, PathBuf};

use anchorhold_client::{Client, Reason, v1};
use anchorhold_commands::context::output::facts;
use anchorhold_proto::convert::alias_ref;
use serde::Serialize;

/// None that the manual's examples write to.
const SPACE: u32 = 700;
/// By it a resumed demo finds its room.
const ALIAS: &str = "demo-room";
/// The anchor in the space, whose origin is a corner of the scene's floor.
const ANCHOR_M: [f64; 3] = [4.0, 2.5, 0.0];
/// Each note's name, and its position in the anchor's frame: on a board or on the back wall.
const NOTES: [(&str, [f64; 3]); 3] = [
    ("Blue board", [-1.15, 0.55, 1.0]),
    ("Green board", [1.4, 1.2, 1.4]),
    ("Spare key", [0.0, 2.5, 1.6]),
];
/// In the scene's folder. The map is not built from it.
const PHOTO: &str = "queries/query-1.png";

/// Where to look at the room.
#[derive(Serialize)]
pub(super) struct Room {
    anchor_id: String,
    /// Opens the anchor on the room's plan.
    console_url: String,
    /// A photo in which the anchor is found.
    photo: PathBuf,
}

impl Room {
    pub(super) fn new(anchor_id: String, console_url: &str, scene: &Path) -> Self {
        let console_url = format!("{console_url}#anchor={anchor_id}");
        Self { anchor_id, console_url, photo: scene.join(PHOTO) }
    }

    pub(super) fn text(&self) -> String {
        let places =
            [("room", self.console_url.clone()), ("photo", self.photo.display().to_string())];
        format!(
            "\nThe demo keeps a room with such an anchor and linked notes. Open it, and drop the photo on its plan:\n{}",
            facts(&places)
        )
    }
}

/// The anchor to host in the scene. Only one that stays gets the alias.
pub(super) fn anchor(stays: bool) -> v1::Anchor {
    let alias = if stays { ALIAS.to_owned() } else { String::new() };
    v1::Anchor { alias, ..named("Rendered room", [0.0; 3]) }
}

/// The id of the anchor that an earlier run has kept.
///
/// # Errors
/// If the cluster does not answer.
pub(super) async fn find(client: &Client) -> anyhow::Result<Option<String>> {
    match client.get_anchor(alias_ref(ALIAS).as_str()).await {
        Ok(reply) => Ok(reply.anchor.map(|anchor| anchor.id)),
        Err(error) if error.reason() == Some(Reason::AnchorNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Links the notes to the hosted anchor.
///
/// # Errors
/// If one cannot be stored.
pub(super) async fn add_notes(client: &Client, anchor_id: &str) -> anyhow::Result<()> {
    for (name, offset_m @ [x_m, y_m, z_m]) in NOTES {
        let link = v1::Link { anchor_id: anchor_id.to_owned(), x_m, y_m, z_m, orientation: None };
        client.create_anchor(v1::Anchor { links: vec![link], ..named(name, offset_m) }).await?;
    }
    Ok(())
}

/// An anchor at an offset from the hosted one.
fn named(name: &str, offset_m: [f64; 3]) -> v1::Anchor {
    let position_m = std::array::from_fn(|axis| ANCHOR_M[axis] + offset_m[axis]);
    v1::Anchor {
        pose: Some(v1::Pose::in_space(SPACE, position_m)),
        properties: [("name".to_owned(), name.to_owned())].into(),
        ..v1::Anchor::default()
    }
}
