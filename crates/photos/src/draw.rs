//! Shows a localization on its photo: the inliers, and the anchor's axes.
//!
//! Input describes the stored pixels; output is upright. Axes are red for x, green for y and blue
//! for z, and have the same apparent length at any distance. If the origin is not in the photo,
//! they are drawn at the border in a white ring, with an arrow that points the way to it.

use anchorhold_localization::Camera;
use nalgebra::{Isometry3, Vector2, Vector3};

use crate::error::PhotoError;
use crate::numbers::{to_u8, to_usize};
use crate::photo::{Photo, Rotation};

type Colour = [u8; 3];
type Pixel = Vector2<f64>;

const INLIER: Colour = [255, 220, 0];
const AXES: [Colour; 3] = [[255, 40, 40], [30, 220, 30], [50, 110, 255]];
const WHITE: Colour = [255; 3];
const BLACK: Colour = [0; 3];

/// The letters x, y and z as lines within a square from -1 to 1.
const LETTERS: [&[[[f64; 2]; 2]]; 3] = [
    &[[[-1.0, -1.0], [1.0, 1.0]], [[-1.0, 1.0], [1.0, -1.0]]],
    &[[[-1.0, -1.0], [0.0, 0.0]], [[1.0, -1.0], [0.0, 0.0]], [[0.0, 0.0], [0.0, 1.0]]],
    &[[[-1.0, -1.0], [1.0, -1.0]], [[1.0, -1.0], [-1.0, 1.0]], [[-1.0, 1.0], [1.0, 1.0]]],
];
/// An axis across the view, as a share of the photo's shorter side.
const AXIS_SHARE: f64 = 0.2;
/// Lines that make up an axis, which lens distortion bends, or a ring.
const CURVE_STEPS: u32 = 24;

/// An upright copy of `photo` with the `inliers` and the anchor's axes, for [`Photo::save_png`].
///
/// `camera` and `inliers` describe the stored pixels, as for localization. If the focal length
/// was refined with the pose, `camera` should have the refined one.
///
/// # Errors
/// If `camera` does not have the photo's shape.
pub fn draw(
    photo: &Photo,
    camera: &Camera,
    anchor_from_camera: &Isometry3<f64>,
    inliers: &[[f32; 2]],
) -> Result<Photo, PhotoError> {
    let camera = photo.fit_camera(camera)?;
    let mut canvas = Canvas::upright(photo);
    for inlier in inliers {
        let at = canvas.place(inlier.map(f64::from));
        canvas.stroke(&[[at, at]], 2.0, INLIER);
    }
    let camera_from_anchor = anchor_from_camera.inverse();
    let origin = camera_from_anchor.translation.vector;
    let axes = [0, 1, 2].map(|axis| camera_from_anchor.rotation * Vector3::ith(axis, 1.0));
    if camera.project(&origin).is_some_and(|pixel| camera.contains(pixel)) {
        let length = origin.z * AXIS_SHARE * canvas.size().min() / camera.focal_length_px();
        for (index, axis) in axes.iter().enumerate() {
            let point = |step| origin + axis * (length * f64::from(step) / f64::from(CURVE_STEPS));
            let pixels = (0..=CURVE_STEPS).map_while(|step| camera.project(&point(step)));
            canvas.axis(index, &pixels.map(|pixel| canvas.place(pixel)).collect::<Vec<_>>());
        }
    } else {
        axes_at_border(&mut canvas, &origin, &axes);
    }
    let [width, height] = canvas.size_px;
    Photo::from_rgb(width, height, canvas.pixels.into_flattened())
}

/// `origin` and `axes` are in the camera's frame.
fn axes_at_border(canvas: &mut Canvas, origin: &Vector3<f64>, axes: &[Vector3<f64>; 3]) {
    let way = canvas.turn(origin.xy()).try_normalize(1e-9).unwrap_or(Vector2::y());
    let (half, radius) = (canvas.size() / 2.0, 0.6 * AXIS_SHARE * canvas.size().min());
    let reach = (half.add_scalar(-1.5 * radius)).component_div(&way.abs()).min();
    let centre = half + way * reach;
    let on_ring = |step: u32| {
        let (sin, cos) =
            (std::f64::consts::TAU * f64::from(step) / f64::from(CURVE_STEPS)).sin_cos();
        centre + Vector2::new(cos, sin) * radius
    };
    let mut lines: Vec<_> =
        (0..CURVE_STEPS).map(|step| [on_ring(step), on_ring(step + 1)]).collect();
    let (tip, across) = (centre + way * (1.4 * radius), Vector2::new(-way.y, way.x));
    lines.extend([-0.3, 0.3].map(|side| [tip, centre + (way * 1.1 + across * side) * radius]));
    canvas.stroke(&lines, 1.0, WHITE);
    for (index, axis) in axes.iter().enumerate() {
        canvas.axis(index, &[centre, centre + canvas.turn(axis.xy()) * (0.6 * radius)]);
    }
}

/// The upright image.
struct Canvas {
    size_px: [u32; 2],
    pixels: Vec<Colour>,
    rotation: Rotation,
    stored_centre: Pixel,
    /// Widths grow with the photo.
    pen_px: f64,
}

impl Canvas {
    fn upright(photo: &Photo) -> Self {
        let (width, height) = (photo.width() as usize, photo.height() as usize);
        let stored: &[Colour] = photo.rgb().as_chunks().0;
        let turned = matches!(photo.rotation(), Rotation::Clockwise90 | Rotation::Clockwise270);
        let size_px =
            if turned { [photo.height(), photo.width()] } else { [photo.width(), photo.height()] };
        let source = |x: usize, y: usize| match photo.rotation() {
            Rotation::None => y * width + x,
            Rotation::Clockwise90 => (height - 1 - x) * width + y,
            Rotation::Clockwise180 => (height - 1 - y) * width + (width - 1 - x),
            Rotation::Clockwise270 => x * width + (width - 1 - y),
        };
        let row = |y| (0..size_px[0] as usize).map(move |x| stored[source(x, y)]);
        Self {
            size_px,
            pixels: (0..size_px[1] as usize).flat_map(row).collect(),
            rotation: photo.rotation(),
            stored_centre: Vector2::new(width as f64, height as f64) / 2.0,
            pen_px: (width.max(height) as f64 / 800.0).max(1.0),
        }
    }

    fn size(&self) -> Pixel {
        self.size_px.map(f64::from).into()
    }

    /// A direction in the stored pixels, upright.
    fn turn(&self, way: Pixel) -> Pixel {
        match self.rotation {
            Rotation::None => way,
            Rotation::Clockwise90 => Vector2::new(-way.y, way.x),
            Rotation::Clockwise180 => -way,
            Rotation::Clockwise270 => Vector2::new(way.y, -way.x),
        }
    }

    /// A position in the stored pixels, upright.
    fn place(&self, stored: [f64; 2]) -> Pixel {
        self.size() / 2.0 + self.turn(Vector2::from(stored) - self.stored_centre)
    }

    /// Draws an axis along `points`, and its letter beyond the last.
    fn axis(&mut self, index: usize, points: &[Pixel]) {
        let (Some(first), Some(last)) = (points.first(), points.last()) else { return };
        let lines: Vec<_> = points.windows(2).map(|ends| [ends[0], ends[1]]).collect();
        self.stroke(&lines, 1.5, AXES[index]);
        let outward = (last - first).try_normalize(1e-9).unwrap_or(-Vector2::y());
        let corner = |at: [f64; 2]| last + (outward * 10.0 + Vector2::from(at) * 3.5) * self.pen_px;
        let letter: Vec<_> = LETTERS[index].iter().map(|line| line.map(corner)).collect();
        self.stroke(&letter, 0.8, AXES[index]);
    }

    /// Draws lines with a dark outline, so that they show on any photo. `radius` is in pens.
    fn stroke(&mut self, lines: &[[Pixel; 2]], radius: f64, colour: Colour) {
        for (radius, colour) in [(radius + 0.8, BLACK), (radius, colour)] {
            lines.iter().for_each(|line| self.line(line, radius * self.pen_px, colour));
        }
    }

    /// Anti-aliased, with round ends, and clipped.
    fn line(&mut self, [from, to]: &[Pixel; 2], radius_px: f64, colour: Colour) {
        if !from.iter().chain(to).all(|value| value.is_finite()) {
            return;
        }
        let [columns, rows] = [0, 1].map(|axis| {
            let clipped = |at: f64| to_usize(at).min(self.size_px[axis] as usize);
            let (low, high) = (from[axis].min(to[axis]), from[axis].max(to[axis]));
            clipped(low - radius_px - 1.0)..clipped(high + radius_px + 1.0)
        });
        let along = to - from;
        for (x, y) in rows.flat_map(|y| columns.clone().map(move |x| (x, y))) {
            let offset = Vector2::new(x as f64 + 0.5, y as f64 + 0.5) - from;
            let share = (offset.dot(&along) / along.norm_squared().max(1e-12)).clamp(0.0, 1.0);
            let cover = (radius_px + 0.5 - (offset - along * share).norm()).clamp(0.0, 1.0);
            let pixel = &mut self.pixels[y * self.size_px[0] as usize + x];
            let mix = |i: usize| f64::from(pixel[i]) * (1.0 - cover) + f64::from(colour[i]) * cover;
            *pixel = [0, 1, 2].map(mix).map(to_u8);
        }
    }
}

#[cfg(test)]
mod tests {
    use exif::{Tag, Value};

    use super::*;
    use crate::testing::{png, tiff};

    /// Draws on a grey photo of 200 x 100 stored pixels whose first pixel is magenta.
    fn drawn(orientation: u16, origin_in_camera: [f64; 3], inliers: &[[f32; 2]]) -> Photo {
        let mut rgb = vec![128; 200 * 100 * 3];
        rgb[..3].copy_from_slice(&[255, 0, 255]);
        let exif = tiff(&[(Tag::Orientation, Value::Short(vec![orientation]))]);
        let photo = Photo::decode(&png([200, 100], png::ColorType::Rgb, &rgb, exif));
        let camera = "SIMPLE_PINHOLE 200 100 150 100 50".parse().unwrap();
        let [x, y, z] = origin_in_camera;
        draw(&photo.unwrap(), &camera, &Isometry3::translation(-x, -y, -z), inliers).unwrap()
    }

    fn pixels_of(photo: &Photo, colour: Colour) -> Vec<[usize; 2]> {
        let width = photo.width() as usize;
        let all = photo.rgb().as_chunks().0.iter().enumerate();
        all.filter(|(_, pixel)| **pixel == colour).map(|(i, _)| [i % width, i / width]).collect()
    }

    #[test]
    fn pixels_inliers_and_axes_are_turned_upright_together() {
        for (orientation, size, first, inlier, on_x, on_y) in [
            (1, [200, 100], [0, 0], [30, 20], [118, 50], [100, 68]),
            (6, [100, 200], [99, 0], [79, 30], [50, 118], [32, 100]),
            (3, [200, 100], [199, 99], [169, 79], [82, 50], [100, 32]),
            (8, [100, 200], [0, 199], [20, 169], [50, 82], [68, 100]),
        ] {
            let photo = drawn(orientation, [0.0, 0.0, 5.0], &[[30.5, 20.5]]);
            assert_eq!([photo.width(), photo.height()], size);
            assert_eq!(pixels_of(&photo, [255, 0, 255]), [first]);
            assert!(pixels_of(&photo, INLIER).contains(&inlier), "{orientation}");
            assert!(pixels_of(&photo, AXES[0]).contains(&on_x), "{orientation}");
            assert!(pixels_of(&photo, AXES[1]).contains(&on_y), "{orientation}");
            assert!(pixels_of(&photo, WHITE).is_empty());
        }
    }

    #[test]
    fn an_origin_out_of_view_is_shown_at_the_border_on_its_side() {
        let check = |origin, on_its_side: fn(&[usize; 2]) -> bool| {
            let photo = drawn(1, origin, &[[f32::NAN, 1.0], [-1e30, 1e30]]);
            for colour in [WHITE, AXES[0], AXES[1], AXES[2]] {
                let pixels = pixels_of(&photo, colour);
                assert!(!pixels.is_empty() && pixels.iter().all(on_its_side), "{origin:?}");
            }
        };
        check([50.0, 0.0, 1.0], |[x, _]| *x > 150);
        check([-1.0, 0.0, -5.0], |[x, _]| *x < 50);
        check([0.0, 0.0, -5.0], |[_, y]| *y > 50);
        check([0.0, 0.0, 0.0], |[_, y]| *y > 50);
    }
}
