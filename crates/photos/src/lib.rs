//! Photos in, features and landmark maps out.
//!
//! To map a place: [`Model::read`], then [`build_map`]. To localize a photo: [`Photo::open`], then
//! [`extract()`], with [`Photo::camera_guess`] if the camera is not known; [`draw()`] shows the result.
//! [`Scene`] renders photos with exact poses.
//!
//! Invariants: keypoints and cameras describe a photo's pixels as they are stored, with the first
//! pixel's centre at (0.5, 0.5). Camera axes are x right, y down, z forward. Equal files give equal
//! results, on any number of threads.
//!
//! Not here: SIFT and triangulation (`mapping`), estimating a pose (`localization`), the stored form
//! of a map (`proto`). The server does not depend on this crate: a node decodes no image file.

mod error;
mod photo;
mod extract;
mod resize;
mod model;
mod mapping;
mod draw;
mod scene;
#[cfg(test)]
mod testing;

use anchorhold_mapping::numbers;

pub use anchorhold_mapping::{BLANK, is_blank};
pub use draw::draw;
pub use error::{Error, PhotoError};
pub use extract::{ExtractConfig, extract};
pub use mapping::{BuiltMap, MapConfig, MapSummary, Progress, Stage, build_map, build_map_at};
pub use model::{Model, PosedPhoto};
pub use photo::{FocalGuess, FocalSource, Gps, PIXELS_MAX, Photo, Rotation, SIDE_PX_MAX};
pub use scene::{Scene, SceneFiles};
