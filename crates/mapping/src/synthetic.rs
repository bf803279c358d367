//! Renders gray frames of a painted wall with exact poses, for tests.
//!
//! The frame is that of an AR session: y is up, the wall is the plane z = 0, and cameras stand at
//! positive z. There is sensor noise and uneven light, but no blur.

mod texture;

use anchorhold_localization::{Camera, CameraModel};
use nalgebra::{Isometry3, Point3, Vector3};

use crate::numbers::{Random, scramble, to_u8};
pub use texture::Texture;

/// Textures are painted for twice the distance from which a wall is seen.
const TEXTURE_SCALE: f64 = 2.0;
/// The tile of a wall that does not repeat within sight, in meters.
const UNIQUE_TILE_M: [f64; 2] = [12.0, 6.0];
/// Of each pixel, in gray levels.
const NOISE_MAX: f64 = 4.0;

/// An endless wall of equal tiles.
pub struct Wall {
    tile: Texture,
    tile_m: [f64; 2],
    /// A square around the origin, and its side in meters.
    poster: Option<(Texture, f64)>,
}

impl Wall {
    /// A wall whose pattern does not repeat within 6 m of the origin.
    pub fn new(seed: u64) -> Self {
        Self::wallpaper(seed, UNIQUE_TILE_M)
    }

    /// A wall whose pattern repeats after this width and height, each at least 0.1 m.
    pub fn wallpaper(seed: u64, tile_m: [f64; 2]) -> Self {
        let size = tile_m.map(|side| side * TEXTURE_SCALE);
        Self { tile: Texture::paint(size, [1.0; 3], scramble(seed)), tile_m, poster: None }
    }

    /// The same wall with a square picture of at least 0.1 m around the origin, which does not repeat.
    #[must_use]
    pub fn with_poster(self, seed: u64, side_m: f64) -> Self {
        let picture = Texture::paint([side_m * TEXTURE_SCALE; 2], [1.0; 3], scramble(!seed));
        Self { poster: Some((picture, side_m)), ..self }
    }

    /// What `camera` sees, row by row, with two samples a pixel. Its axes are x right, y down.
    pub fn render(&self, camera: &Camera, wall_from_camera: &Isometry3<f64>) -> Vec<u8> {
        let origin = wall_from_camera.translation.vector;
        let mut noise = Random(origin.x.to_bits() ^ origin.z.to_bits());
        let sample = |x: f64, y: f64| {
            let ray = wall_from_camera * camera.unproject([x, y])?;
            let at = (ray.z < 0.0).then(|| origin - ray * (origin.z / ray.z))?;
            let (texture, size_m) = match &self.poster {
                Some((picture, side_m)) if 2.0 * at.xy().amax() < *side_m => {
                    (picture, [*side_m; 2])
                }
                Some(_) | None => (&self.tile, self.tile_m),
            };
            let shares = [0, 1].map(|axis| at[axis] / size_m[axis] + 0.5);
            let light = 0.8 + 0.2 / (1.0 + 0.3 * (at.x - 0.5).powi(2) + 0.3 * at.y.powi(2));
            Some(light * texture.sample(shares.map(|share| share - share.floor()))[0])
        };
        let pixel = |index: u32| {
            let [x, y] = [index % camera.width(), index / camera.width()].map(f64::from);
            let [a, b] = [0.25, 0.75].map(|part| sample(x + part, y + part).unwrap_or(0.0));
            to_u8((a + b) / 2.0 + noise.between(-NOISE_MAX, NOISE_MAX))
        };
        (0..camera.width() * camera.height()).map(pixel).collect()
    }
}

/// A pinhole camera that is 60 degrees wide.
///
/// # Panics
/// If the size is no camera's.
pub fn camera(width: u32, height: u32) -> Camera {
    let [x, y] = [width, height].map(f64::from);
    Camera::new(CameraModel::Pinhole, width, height, &[0.866 * x, 0.866 * x, x / 2.0, y / 2.0])
        .expect("the size is a camera's")
}

/// `wall_from_camera` of an upright camera that looks at the origin from a distance, from so many
/// degrees to the right of the wall's normal. Its height varies a little, as a hand's does.
pub fn orbit(angle_deg: f64, distance_m: f64) -> Isometry3<f64> {
    let (sin, cos) = angle_deg.to_radians().sin_cos();
    let eye = Point3::new(sin, 0.1 + 0.03 * angle_deg.sin(), cos) * distance_m;
    Isometry3::face_towards(&eye, &Point3::origin(), &-Vector3::y())
}
