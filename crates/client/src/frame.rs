//! Brings a device's frame into the form that the API takes: its axes, its orientation and its size.

use anchorhold_proto::limits::IMAGE_PIXELS_MAX;
use nalgebra::{Isometry3, Quaternion, UnitQuaternion, Vector3};

use crate::v1;

/// The longer side of a frame that was too large for a node.
const SHRUNK_SIDE_PX: u32 = 1_024;

/// The axes of a frame's camera, in which its `tracking_from_camera` and `gravity` are given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Axes {
    /// x right, y down, z forward: OpenCV's, COLMAP's and the API's.
    OpenCv,
    /// x right, y up, z backward: ARKit's, ARCore's and WebXR's. Their tracking frames have y up.
    OpenGl,
}

/// How a phone's screen is turned. The sensor's image is upright in `LandscapeLeft`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScreenOrientation {
    /// The phone's top points to the left.
    LandscapeLeft,
    /// The phone is upright.
    Portrait,
    /// The phone's top points to the right.
    LandscapeRight,
    /// The phone's top points down.
    PortraitUpsideDown,
}

impl Axes {
    /// A frame with these axes, in the API's. With OpenGL's, a tracked frame that states no gravity
    /// gets it from its pose.
    pub fn convert(self, frame: v1::Observation) -> v1::Observation {
        if self == Self::OpenCv {
            return frame;
        }
        let derived = frame
            .tracking_from_camera
            .map(|pose| rotation(pose.orientation).inverse() * -Vector3::y())
            .filter(|down| down.norm().is_finite());
        let gravity = frame.gravity.or(derived.map(vector));
        turned(v1::Observation { gravity, ..frame }, Quaternion::new(0.0, 1.0, 0.0, 0.0))
    }

    /// A frame whose image is the sensor's and whose pose and gravity have turned with the screen, as
    /// ARCore's `getDisplayOrientedPose` does, with those of the sensor. The axes stay these.
    pub fn for_sensor(self, frame: v1::Observation, screen: ScreenOrientation) -> v1::Observation {
        let turn_deg: f64 = match screen {
            ScreenOrientation::LandscapeLeft => 0.0,
            ScreenOrientation::Portrait => -90.0,
            ScreenOrientation::LandscapeRight => 180.0,
            ScreenOrientation::PortraitUpsideDown => 90.0,
        };
        let backward = if self == Self::OpenGl { Vector3::z() } else { -Vector3::z() };
        turned(frame, *UnitQuaternion::from_scaled_axis(backward * turn_deg.to_radians()))
    }

    /// The unit vector against gravity in the tracking frame, if a frame tells it.
    pub(crate) fn up(self, frame: &v1::Observation) -> Option<Vector3<f64>> {
        let Some(v1::Vector3 { x, y, z }) = frame.gravity else {
            return (self == Self::OpenGl).then(Vector3::y);
        };
        let down = rotation(frame.tracking_from_camera?.orientation) * Vector3::new(x, y, z);
        (-down).try_normalize(0.0)
    }

    /// [`Self::convert`], and shrunk if a node would refuse its size.
    pub(crate) fn prepare(self, frame: v1::Observation) -> v1::Observation {
        let is_large = IMAGE_PIXELS_MAX < frame.pixels.len();
        self.convert(if is_large { shrink_frame(frame, SHRUNK_SIDE_PX) } else { frame })
    }
}

/// The frame with its camera's axes turned.
fn turned(mut frame: v1::Observation, turn: Quaternion<f64>) -> v1::Observation {
    if let Some(pose) = &mut frame.tracking_from_camera {
        // Not normalized: the node must see a pose that is not rigid.
        let [x, y, z, w] = (quaternion(pose.orientation) * turn).coords.into();
        pose.orientation = Some(v1::Quaternion { x, y, z, w });
    }
    let back = UnitQuaternion::new_unchecked(turn).inverse();
    frame.gravity = frame.gravity.map(|it| vector(back * Vector3::new(it.x, it.y, it.z)));
    frame
}

/// A frame whose `pixels` have a longer side of at most `side_px_max`, with the intrinsics of that
/// size. Each pixel is the mean of the area that it covers.
///
/// A frame that is small enough stays as it is. So does one with keypoints, or whose pixels are not
/// of its camera's size: the node names that mistake.
pub fn shrink_frame(mut frame: v1::Observation, side_px_max: u32) -> v1::Observation {
    let Some(camera) = &mut frame.camera else { return frame };
    let (old, longer) = ([camera.width, camera.height], camera.width.max(camera.height));
    let is_image = u64::from(old[0]) * u64::from(old[1]) == frame.pixels.len() as u64;
    if longer <= side_px_max || frame.pixels.is_empty() || !is_image {
        return frame;
    }
    let new = old.map(|side| {
        let rounded =
            (u64::from(side) * u64::from(side_px_max) + u64::from(longer / 2)) / u64::from(longer);
        u32::try_from(rounded).unwrap_or(side).max(1)
    });
    let [x, y] = [0, 1].map(|axis| f64::from(new[axis]) / f64::from(old[axis]));
    let has_one_focal = has_one_focal_length(camera);
    let scales: &[f64] = if has_one_focal { &[(x + y) / 2.0, x, y] } else { &[x, y, x, y] };
    camera.params.iter_mut().zip(scales).for_each(|(param, scale)| *param *= scale);
    [camera.width, camera.height] = new;
    frame.pixels =
        resized(&frame.pixels, old.map(|it| it as usize), new.map(|it| it as usize)).into();
    frame
}

/// Whether the parameters begin with f, cx, cy rather than fx, fy, cx, cy.
pub(crate) fn has_one_focal_length(camera: &v1::Camera) -> bool {
    let model = camera.model.to_ascii_uppercase();
    model.starts_with("SIMPLE_") || model.starts_with("RADIAL")
}

/// A frame with a JPEG file in place of its pixels. Pixels that are not of the camera's size stay: the node
/// names that mistake.
#[cfg(feature = "jpeg")]
pub(crate) fn compressed(frame: v1::Observation) -> v1::Observation {
    const QUALITY: u8 = 70;
    let Some(&v1::Camera { width, height, .. }) = frame.camera.as_ref() else { return frame };
    let is_image = u64::from(width) * u64::from(height) == frame.pixels.len() as u64;
    if !is_image || frame.pixels.is_empty() || !frame.jpeg.is_empty() {
        return frame;
    }
    let (Ok(width), Ok(height)) = (u16::try_from(width), u16::try_from(height)) else {
        return frame;
    };
    let mut file = Vec::new();
    let encoder = jpeg_encoder::Encoder::new(&mut file, QUALITY);
    match encoder.encode(&frame.pixels, width, height, jpeg_encoder::ColorType::Luma) {
        Ok(()) => v1::Observation { jpeg: file.into(), pixels: bytes::Bytes::new(), ..frame },
        Err(_) => frame,
    }
}

#[cfg(not(feature = "jpeg"))]
pub(crate) fn compressed(frame: v1::Observation) -> v1::Observation {
    frame
}

fn resized(pixels: &[u8], old: [usize; 2], new: [usize; 2]) -> Vec<u8> {
    // The old pixels below a new one along an axis, each with its overlap. These add up to `old`.
    let overlaps = |axis: usize, at: usize| {
        let (unit, from, to) = (new[axis], at * old[axis], (at + 1) * old[axis]);
        (from / unit..to.div_ceil(unit))
            .map(move |it| (it, (to.min((it + 1) * unit) - from.max(it * unit)) as u64))
    };
    let area = pixels.len() as u64;
    let mean = |at: usize| {
        let row = |(y, height): (usize, u64)| {
            let parts = overlaps(0, at % new[0]);
            height * parts.map(|(x, width)| width * u64::from(pixels[y * old[0] + x])).sum::<u64>()
        };
        let sum: u64 = overlaps(1, at / new[0]).map(row).sum();
        u8::try_from((sum + area / 2) / area).unwrap_or(u8::MAX)
    };
    (0..new[0] * new[1]).map(mean).collect()
}

fn vector(vector: Vector3<f64>) -> v1::Vector3 {
    v1::Vector3 { x: vector.x, y: vector.y, z: vector.z }
}

fn quaternion(wire: Option<v1::Quaternion>) -> Quaternion<f64> {
    wire.map_or_else(Quaternion::identity, |q| Quaternion::new(q.w, q.x, q.y, q.z))
}

pub(crate) fn rotation(wire: Option<v1::Quaternion>) -> UnitQuaternion<f64> {
    UnitQuaternion::new_normalize(quaternion(wire))
}

pub(crate) fn isometry(wire: v1::RigidTransform) -> Isometry3<f64> {
    let v1::Vector3 { x, y, z } = wire.position.unwrap_or_default();
    Isometry3::from_parts([x, y, z].into(), rotation(wire.orientation))
}

pub(crate) fn transform(isometry: &Isometry3<f64>) -> v1::RigidTransform {
    let [x, y, z, w] = isometry.rotation.coords.into();
    let orientation = Some(v1::Quaternion { x, y, z, w });
    v1::RigidTransform { position: Some(vector(isometry.translation.vector)), orientation }
}

pub(crate) fn is_near(a: &Isometry3<f64>, b: &Isometry3<f64>, meters: f64, degrees: f64) -> bool {
    let moved = a.inv_mul(b);
    moved.translation.vector.norm() < meters && moved.rotation.angle().to_degrees() < degrees
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracked([x, y, z, w]: [f64; 4]) -> v1::Observation {
        let pose =
            v1::RigidTransform { position: None, orientation: Some(v1::Quaternion { x, y, z, w }) };
        v1::Observation { tracking_from_camera: Some(pose), ..Default::default() }
    }

    #[test]
    fn a_portrait_pose_becomes_the_sensors_and_gives_gravity() {
        let sensor = Axes::OpenGl.convert(tracked([-0.5867, -0.0386, -0.0164, 0.8087]));
        let screen = tracked([-0.4422, 0.3876, 0.5603, 0.5834]);
        let portrait = ScreenOrientation::Portrait;
        for frame in [
            Axes::OpenGl.convert(Axes::OpenGl.for_sensor(screen.clone(), portrait)),
            Axes::OpenCv.for_sensor(Axes::OpenGl.convert(screen), portrait),
        ] {
            let [a, b] = [&frame, &sensor].map(|it| it.tracking_from_camera.unwrap().orientation);
            assert!(rotation(a).angle_to(&rotation(b)) < 1e-3);
            let v1::Vector3 { x, y, z } = frame.gravity.unwrap();
            assert!((Vector3::new(x, y, z) - Vector3::new(-0.019, 0.311, 0.950)).norm() < 0.01);
        }
    }

    #[test]
    fn a_frame_shrinks_with_its_intrinsics() {
        let frame = |model: &str, width, height, params: &[f64], pixels: &[u8]| {
            let (model, params) = (model.to_owned(), params.to_vec());
            let camera = v1::Camera { model, width, height, params, focal_length_sigma: 0.0 };
            v1::Observation {
                camera: Some(camera),
                pixels: pixels.to_vec().into(),
                ..Default::default()
            }
        };
        let pixels = [0, 90, 180, 0, 90, 180, 30, 30, 30];
        assert_eq!(
            shrink_frame(frame("SIMPLE_RADIAL", 3, 3, &[3.0, 1.5, 1.5, 0.1], &pixels), 2),
            frame("SIMPLE_RADIAL", 2, 2, &[2.0, 1.0, 1.0, 0.1], &[30, 150, 30, 70])
        );
        assert_eq!(
            shrink_frame(frame("PINHOLE", 4, 2, &[4.0, 6.0, 2.0, 1.0], &[8; 8]), 2),
            frame("PINHOLE", 2, 1, &[2.0, 3.0, 1.0, 0.5], &[8; 2])
        );
        let padded = frame("PINHOLE", 4, 2, &[4.0, 6.0, 2.0, 1.0], &[8; 10]);
        assert_eq!(shrink_frame(padded.clone(), 2), padded);
        let large = frame("PINHOLE", 1_920, 1_080, &[1.0; 4], &vec![5; 1_920 * 1_080]);
        assert_eq!(Axes::OpenCv.prepare(large).pixels, vec![5; 1_024 * 576]);
    }
}
