//! `anchorhold localize`: finds where a photo was taken, relative to anchors.
//!
//! Features are extracted here; only they travel. What no flag gives is taken from EXIF.

mod report;
mod session;

use std::path::{Path, PathBuf};

use anchorhold_client::{Axes, Client, v1};
use anchorhold_device::convert::observation_to_wire;
use anchorhold_localization::{Camera, DescriptorKind, Gravity, Query};
use anchorhold_photos::{BLANK, ExtractConfig, FocalSource, Photo, draw, extract, is_blank};
use anchorhold_proto::convert::transform_from_wire;
use anchorhold_proto::floor::floor_name;
use clap::Args;

use self::report::Localized;
use crate::anchor::map_build::{Descriptor, bad_input};
use crate::anchor::query::{FilterArgs, Point, ReadLevel, direction, transform};
use crate::context::exit::{Exit, Failure};
use crate::context::{ClientArgs, Context, output};

/// Taken for a position whose accuracy is not known: a phone's GPS between buildings, in meters.
const ACCURACY_M_DEFAULT: f64 = 30.0;

/// `anchorhold localize`.
#[derive(Args, Debug)]
pub struct LocalizeArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// A JPEG or PNG file
    #[arg(required_unless_present = "session")]
    photo: Option<PathBuf>,
    /// In place of a photo: check a session that an SDK has recorded, and name the mistake in its frames.
    /// Needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["photo", "anchors", "radio", "near", "floor", "camera", "draw"])]
    session: Option<PathBuf>,
    /// Search this anchor's map, ignoring the position; may be given up to 64 times
    #[arg(long = "anchor", value_name = "ID")]
    anchors: Vec<String>,
    /// Search the maps of the anchors that have this WiFi or BLE id as a tag; may be given up to 128 times
    #[arg(long, value_name = "radio:ID", conflicts_with_all = ["anchors", "near"])]
    radio: Vec<String>,
    /// Search the maps around this position [default: the photo's GPS position]
    #[arg(long, value_name = "LAT,LON", value_parser = Point::parse, allow_hyphen_values = true)]
    near: Option<Point>,
    /// Interpret --near as X,Y in this local space
    #[arg(long, value_name = "NUMBER", requires = "near")]
    space: Option<u32>,
    /// The accuracy of the position in meters [default: the photo's, or 30]
    #[arg(long, value_name = "METERS")]
    accuracy_m: Option<f64>,
    /// How far the camera may be from an anchor whose map it sees, in meters [default: 100]
    #[arg(long, value_name = "METERS")]
    range_m: Option<f64>,
    /// The floor on which the photo was taken. An anchor with a tag such as floor:3 is trusted only on its floor
    #[arg(long, value_name = "NAME", value_parser = floor_name)]
    floor: Option<String>,
    /// A line of COLMAP's cameras.txt without its id, for the pixels as they are stored, such as
    /// "PINHOLE 800 600 700 700 400 300" [default: a guess from EXIF, which is refined]
    #[arg(long, value_name = "MODEL WIDTH HEIGHT PARAMS...")]
    camera: Option<Camera>,
    /// Refine the focal length and the principal point, given this relative uncertainty of the
    /// focal length, 0 to 1 [default: 0 with --camera]
    #[arg(long, value_name = "SHARE")]
    focal_sigma: Option<f64>,
    /// Direction of gravity in the camera's frame: x right, y down, z forward
    #[arg(long, value_name = "X,Y,Z", value_parser = direction, allow_hyphen_values = true)]
    gravity: Option<Gravity>,
    /// The camera's pose in an AR session; the result then has the anchor's pose in that session
    #[arg(long, value_name = "X,Y,Z,QX,QY,QZ,QW", value_parser = transform, allow_hyphen_values = true)]
    tracked_pose: Option<v1::RigidTransform>,
    /// --tracked-pose and --gravity have the camera axes of ARKit, ARCore and WebXR: y up, z backward.
    /// Without --gravity, it is taken from --tracked-pose
    #[arg(long)]
    opengl_axes: bool,
    /// The kind of features [default: sift, then orb if there are such maps]
    #[arg(long, value_enum)]
    descriptor: Option<Descriptor>,
    /// Write the photo with the inliers and the best anchor's axes to this PNG file
    #[arg(long, value_name = "OUT.png")]
    draw: Option<PathBuf>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

/// Runs `anchorhold localize`.
///
/// # Errors
/// Exit code 4 if no anchor is recognized; 2 for a bad file or camera; else as the cluster says.
pub(crate) async fn run(args: LocalizeArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    if let Some(path) = &args.session {
        return tokio::task::block_in_place(|| session::check(path, context.output));
    }
    let photo = Photo::open(args.photo.as_deref().unwrap_or(Path::new(""))).map_err(bad_input)?;
    args.check_draw()?;
    let (prior, camera) = (args.prior(&photo)?, args.camera(&photo)?);
    let client = context.client().await?;
    let attempt = |kind| args.attempt(&client, &photo, &camera, &prior, kind);
    let (mut query, mut response) =
        attempt(args.descriptor.unwrap_or(Descriptor::Sift).into()).await?;
    let is_other_kind = |miss: &v1::LocalizeMiss| miss.reason() == v1::MissReason::DescriptorKind;
    if args.descriptor.is_none()
        && response.anchors.is_empty()
        && response.misses.iter().any(is_other_kind)
    {
        let second = attempt(DescriptorKind::Orb).await?;
        if !second.1.anchors.is_empty() || response.misses.iter().all(is_other_kind) {
            (query, response) = second;
        }
    }
    if let (Some(path), Some(best)) = (&args.draw, response.anchors.first()) {
        save_drawing(path, &photo, &query, best)?;
    }
    let localized = Localized::new(&query, response);
    localized.notes().iter().for_each(|note| output::tell(note));
    if let Some(why) = localized.why_not_found() {
        output::print_data(context.output, &localized)?;
        let why = if is_blank(&photo.grey()) { format!("the photo is {BLANK}") } else { why };
        return Err(Failure::new(Exit::NotFound, format!("not found: {why}"), "").into());
    }
    output::print(context.output, &localized, || localized.table())
}

impl LocalizeArgs {
    fn check_draw(&self) -> Result<(), Failure> {
        let target = self.draw.as_ref().and_then(|path| path.canonicalize().ok());
        if target.is_some()
            && target == self.photo.as_ref().and_then(|path| path.canonicalize().ok())
        {
            return Err(Failure::new(
                Exit::Usage,
                "--draw would overwrite the photo",
                "name another file",
            ));
        }
        Ok(())
    }

    fn prior(&self, photo: &Photo) -> Result<v1::localize_request::Prior, Failure> {
        if !self.anchors.is_empty() {
            return Ok(v1::localize_request::Prior::Anchors(v1::AnchorIds {
                ids: self.anchors.clone(),
            }));
        }
        if !self.radio.is_empty() {
            return Ok(v1::localize_request::Prior::Radio(v1::RadioIds {
                ids: self.radio.clone(),
            }));
        }
        let (first, second, stated_m) = match (self.near, photo.gps()) {
            (Some(near), _) => (near.latitude_deg, near.longitude_deg, None),
            (None, Some(gps)) => {
                output::tell(&format!(
                    "position from EXIF: {:.6}, {:.6}",
                    gps.latitude_deg, gps.longitude_deg
                ));
                (gps.latitude_deg, gps.longitude_deg, gps.accuracy_m)
            }
            (None, None) => {
                let next = "say where to look, with --anchor ID or --near LAT,LON";
                return Err(Failure::new(Exit::Usage, "the photo has no GPS position", next));
            }
        };
        let accuracy_m = self.accuracy_m.or(stated_m).unwrap_or(ACCURACY_M_DEFAULT);
        let mut prior = v1::PositionPrior::on_earth(first, second, accuracy_m);
        if let Some(space) = self.space {
            let local = v1::LocalXy { space, x_m: first, y_m: second };
            prior.position = Some(v1::position_prior::Position::Local(local));
        }
        prior.range_m = self.range_m;
        Ok(v1::localize_request::Prior::Position(prior))
    }

    /// The camera, and the relative uncertainty of its focal length.
    fn camera(&self, photo: &Photo) -> anyhow::Result<(Camera, f64)> {
        if let Some(camera) = &self.camera {
            return Ok((
                photo.fit_camera(camera).map_err(bad_input)?,
                self.focal_sigma.unwrap_or(0.0),
            ));
        }
        let guess = photo.focal_guess();
        if guess.source == FocalSource::Typical {
            output::tell(
                "the photo does not state its focal length, so it is estimated; --camera is more accurate",
            );
        }
        Ok((
            photo.camera_guess().map_err(bad_input)?,
            self.focal_sigma.unwrap_or(guess.relative_sigma),
        ))
    }

    async fn attempt(
        &self,
        client: &Client,
        photo: &Photo,
        (camera, focal_sigma): &(Camera, f64),
        prior: &v1::localize_request::Prior,
        kind: DescriptorKind,
    ) -> anyhow::Result<(Query, v1::LocalizeResponse)> {
        let config = ExtractConfig { kind, ..ExtractConfig::default() };
        let features = tokio::task::block_in_place(|| extract(photo, &config))?;
        let query =
            Query::new(features, camera.clone(), *focal_sigma, self.gravity).map_err(bad_input)?;
        let axes = if self.opengl_axes { Axes::OpenGl } else { Axes::OpenCv };
        let tracking_from_camera = self.tracked_pose;
        let observation = v1::Observation { tracking_from_camera, ..observation_to_wire(&query) };
        let request = v1::LocalizeRequest {
            observation: Some(axes.convert(observation)),
            prior: Some(prior.clone()),
            filter: Some(self.filter.to_wire()?),
            floor: self.floor.clone().unwrap_or_default(),
            read: Some(self.consistency.to_wire()),
            ..Default::default()
        };
        Ok((query, client.localize(request).await?))
    }
}

fn save_drawing(
    path: &Path,
    photo: &Photo,
    query: &Query,
    found: &v1::LocalizedAnchor,
) -> anyhow::Result<()> {
    let keypoints = query.features().keypoints();
    let inliers = found.inlier_keypoints.iter().filter_map(|index| keypoints.get(*index as usize));
    let pose = transform_from_wire(found.anchor_from_camera.unwrap_or_default());
    let principal_px = <[f64; 2]>::try_from(found.principal_point_px.as_slice());
    let principal_px = principal_px.unwrap_or(query.camera().principal_point_px());
    let camera = query.camera().refined(found.focal_length_px, principal_px)?;
    draw(photo, &camera, &pose, &Vec::from_iter(inliers.copied()))?.save_png(path)?;
    output::tell(&format!("wrote {}", path.display()));
    Ok(())
}
