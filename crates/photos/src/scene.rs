//! A rendered scene with exact truth, for the demo and for tests.
//!
//! The corner of a yard: a floor, two walls and two boards at different depths, painted from a
//! seed. The anchor lies on the floor, with x to the right, y away from the cameras and z up. There
//! is no light, blur or noise, so results here say nothing about real photos.

use std::fmt::Write as _;
use std::path::Path;

use anchorhold_localization::{Camera, CameraModel};
use anchorhold_mapping::synthetic::Texture;
use nalgebra::{Isometry3, Point3, Vector3};
use rayon::prelude::*;

use crate::error::{Error, PhotoError};
use crate::model::{Model, PosedPhoto};
use crate::numbers::{scramble, to_u8};
use crate::photo::Photo;

const SKY: [f64; 3] = [200.0, 220.0, 240.0];

/// Rectangles: a corner, two edges at a right angle, and a tint.
const SURFACES: [([[f64; 3]; 3], [f64; 3]); 5] = [
    ([[-4.0, -2.5, 0.0], [8.0, 0.0, 0.0], [0.0, 5.0, 0.0]], [0.8, 0.8, 0.75]),
    ([[-4.0, 2.5, 0.0], [8.0, 0.0, 0.0], [0.0, 0.0, 3.5]], [1.0, 0.8, 0.65]),
    ([[-4.0, -1.0, 0.0], [1.4, 3.5, 0.0], [0.0, 0.0, 3.5]], [1.0, 0.95, 0.7]),
    ([[-1.7, 0.4, 0.0], [1.1, 0.3, 0.0], [0.0, 0.0, 1.5]], [0.65, 0.85, 1.0]),
    ([[0.7, 1.4, 0.0], [1.4, -0.4, 0.0], [0.0, 0.0, 2.0]], [0.7, 1.0, 0.75]),
];

/// Where a camera stands, and the point that it looks at.
type Shot = [[f64; 3]; 2];

const MAPPING_SHOTS: [Shot; 6] = [
    [[-1.5, -3.0, 1.5], [-0.4, 1.0, 0.9]],
    [[-0.9, -3.3, 1.7], [-0.2, 1.0, 1.0]],
    [[-0.3, -3.1, 1.3], [0.0, 1.0, 0.9]],
    [[0.3, -3.4, 1.6], [-0.1, 1.0, 1.1]],
    [[0.9, -3.0, 1.4], [0.2, 1.0, 0.9]],
    [[1.5, -3.2, 1.7], [0.1, 1.0, 1.0]],
];
const QUERY_SHOTS: [Shot; 3] = [
    [[0.6, -2.9, 1.6], [-0.1, 1.0, 0.7]],
    [[-1.2, -3.6, 1.2], [0.2, 1.0, 0.9]],
    [[1.9, -2.6, 1.8], [0.0, 1.0, 0.6]],
];

/// The scene. Equal seeds give equal images; other seeds give the same shapes, painted otherwise.
pub struct Scene {
    surfaces: Vec<Surface>,
}

/// What [`Scene::write`] wrote.
#[derive(Clone, Debug, PartialEq)]
pub struct SceneFiles {
    /// The photos to build a map from.
    pub model: Model,
    /// Other photos, with their true poses.
    pub queries: Vec<PosedPhoto>,
}

struct Surface {
    corner: Vector3<f64>,
    /// Dotted with an offset from the corner, they give the shares along the two edges.
    edges: [Vector3<f64>; 2],
    normal: Vector3<f64>,
    texture: Texture,
}

impl Scene {
    /// Paints the scene.
    pub fn new(seed: u64) -> Self {
        let surface = |(index, (shape, tint)): (u64, ([[f64; 3]; 3], _))| {
            let [corner, across, up] = shape.map(Vector3::from);
            let seed = scramble(scramble(seed) ^ index);
            Surface {
                corner,
                edges: [across, up].map(|edge| edge / edge.norm_squared()),
                normal: across.cross(&up).normalize(),
                texture: Texture::paint([across.norm(), up.norm()], tint, seed),
            }
        };
        Self { surfaces: (0..).zip(SURFACES).map(surface).collect() }
    }

    /// The camera of the default views: 400 x 300 pixels, 60 degrees wide.
    #[expect(clippy::missing_panics_doc, reason = "the constants are a valid camera")]
    pub fn camera() -> Camera {
        Camera::new(CameraModel::SimplePinhole, 400, 300, &[346.0, 200.0, 150.0])
            .expect("the constants are a valid camera")
    }

    /// `anchor_from_camera` of the views that a map is built from.
    pub fn mapping_poses() -> Vec<Isometry3<f64>> {
        MAPPING_SHOTS.iter().map(pose).collect()
    }

    /// `anchor_from_camera` of other views. Each sees the anchor.
    pub fn query_poses() -> Vec<Isometry3<f64>> {
        QUERY_SHOTS.iter().map(pose).collect()
    }

    /// What `camera` sees from a pose, with two samples a pixel.
    ///
    /// # Errors
    /// If the camera's image is larger than a photo may be.
    pub fn render(
        &self,
        camera: &Camera,
        anchor_from_camera: &Isometry3<f64>,
    ) -> Result<Photo, PhotoError> {
        let (width, height) = (camera.width(), camera.height());
        crate::photo::check_size([width, height])?;
        let origin = anchor_from_camera.translation.vector;
        let pixel = |x: u32, y: u32| {
            let samples = [[0.25, 0.25], [0.75, 0.75]].map(|[dx, dy]| {
                let bearing = camera.unproject([f64::from(x) + dx, f64::from(y) + dy]);
                bearing.map_or([0.0; 3], |ray| self.colour(&origin, &(anchor_from_camera * ray)))
            });
            [0, 1, 2].map(|i| to_u8(samples.iter().map(|sample| sample[i]).sum::<f64>() / 2.0))
        };
        let row = |y| (0..width).flat_map(|x| pixel(x, y)).collect();
        let rows: Vec<Vec<u8>> = (0..height).into_par_iter().map(row).collect();
        Photo::from_rgb(width, height, rows.concat())
    }

    /// Writes the default views into `folder`: the mapping photos to `images` with their COLMAP
    /// text model in `sparse`, and the others to `queries`, with their true poses in the same form.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&self, folder: &Path) -> Result<SceneFiles, Error> {
        let photos = self.write_photos(&folder.join("images"), "view", Self::mapping_poses())?;
        write_model(&folder.join("sparse"), &photos)?;
        let queries = self.write_photos(&folder.join("queries"), "query", Self::query_poses())?;
        write_model(&folder.join("queries"), &queries)?;
        Ok(SceneFiles { model: Model { photos, warnings: Vec::new() }, queries })
    }

    fn write_photos(
        &self,
        folder: &Path,
        stem: &str,
        poses: Vec<Isometry3<f64>>,
    ) -> Result<Vec<PosedPhoto>, Error> {
        std::fs::create_dir_all(folder).map_err(|source| Error::write(folder, source))?;
        let write = |(number, anchor_from_camera)| {
            let (name, camera) = (format!("{stem}-{number}.png"), Self::camera());
            let path = folder.join(&name);
            let photo = self.render(&camera, &anchor_from_camera);
            photo.map_err(|why| Error::photo(&path, why))?.save_png(&path)?;
            Ok(PosedPhoto { name, path, camera, anchor_from_camera })
        };
        (1..).zip(poses).map(write).collect()
    }

    fn colour(&self, origin: &Vector3<f64>, direction: &Vector3<f64>) -> [f64; 3] {
        let mut nearest = (f64::INFINITY, None);
        for surface in &self.surfaces {
            let start = origin - surface.corner;
            let distance = -start.dot(&surface.normal) / direction.dot(&surface.normal);
            if 0.0 < distance && distance < nearest.0 {
                let shares = surface.edges.map(|edge| edge.dot(&(start + direction * distance)));
                if shares.iter().all(|share| (0.0..=1.0).contains(share)) {
                    nearest = (distance, Some((surface, shares)));
                }
            }
        }
        nearest.1.map_or(SKY, |(surface, shares)| surface.texture.sample(shares))
    }

    /// How far a point is from the nearest surface's plane.
    #[cfg(test)]
    pub(crate) fn distance_m(&self, point: [f32; 3]) -> f64 {
        let point = Vector3::from(point.map(f64::from));
        let to = |surface: &Surface| (point - surface.corner).dot(&surface.normal).abs();
        self.surfaces.iter().map(to).fold(f64::INFINITY, f64::min)
    }
}

fn pose([eye, target]: &Shot) -> Isometry3<f64> {
    // The camera's y axis points down.
    Isometry3::face_towards(&Point3::from(*eye), &Point3::from(*target), &-Vector3::z())
}

/// Writes a COLMAP text model without points, for photos of [`Scene::camera`].
fn write_model(folder: &Path, photos: &[PosedPhoto]) -> Result<(), Error> {
    let mut images = "# Rendered. IMAGE_ID QW QX QY QZ TX TY TZ CAMERA_ID NAME\n".to_owned();
    for (id, photo) in (1..).zip(photos) {
        let camera_from_anchor = photo.anchor_from_camera.inverse();
        let [qx, qy, qz, qw] = camera_from_anchor.rotation.coords.into();
        let [tx, ty, tz] = camera_from_anchor.translation.vector.into();
        let _ = writeln!(images, "{id} {qw} {qx} {qy} {qz} {tx} {ty} {tz} 1 {}\n", photo.name);
    }
    let cameras = format!("1 {}\n", Scene::camera());
    std::fs::create_dir_all(folder).map_err(|source| Error::write(folder, source))?;
    for (name, text) in [("cameras.txt", &*cameras), ("images.txt", &images), ("points3D.txt", "")]
    {
        let path = folder.join(name);
        std::fs::write(&path, text).map_err(|source| Error::write(&path, source))?;
    }
    Ok(())
}
