//! `anchorhold anchor map build`: makes a landmark map from posed photos, and stores it.

use std::path::PathBuf;
use std::sync::Mutex;

use anchorhold_client::{tilt_warning, v1};
use anchorhold_device::convert::{landmark_map_to_wire, landmarks_max};
use anchorhold_localization::{DescriptorKind, Gravity};
use anchorhold_photos::{BuiltMap, Error, MapConfig, MapSummary, Model, Stage, build_map_at};
use anchorhold_proto::convert::{accuracy_warning, transform_from_wire};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::anchor::map_floor::FloorArgs;
use crate::anchor::query::{direction, transform};
use crate::context::Context;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, counted, thousands};
use crate::context::progress::Progress;

/// `anchorhold anchor map build`.
#[derive(Args, Debug)]
pub(crate) struct BuildArgs {
    /// The anchor's id. The model's frame, in meters, is taken as the anchor's unless --origin is given
    id: String,
    /// A COLMAP model, text or binary, or a transforms.json; or the folder that holds it, or an export of
    /// Polycam, Record3D or Stray Scanner
    #[arg(long, value_name = "DIR")]
    model: PathBuf,
    /// The folder of the photos [default: where the model's tools put them]
    #[arg(long, value_name = "DIR")]
    images: Option<PathBuf>,
    #[command(flatten)]
    floor: FloorArgs,
    /// Leave out photos that the model names but that are not there, or whose pose was lost
    #[arg(long)]
    skip_missing: bool,
    /// Where the anchor is in the model's frame, and optionally its orientation there [default: 0,0,0]
    #[arg(long, value_name = "X,Y,Z[,QX,QY,QZ,QW]", value_parser = transform, allow_hyphen_values = true)]
    origin: Option<v1::RigidTransform>,
    /// The kind of features: sift is more accurate, orb is faster to extract on a device
    #[arg(long, value_enum, default_value_t = Descriptor::Sift)]
    descriptor: Descriptor,
    /// Keep at most this many landmarks [default: as many as fit 1 MiB]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(50..))]
    landmarks: Option<u32>,
    /// Direction of gravity in the model's frame, such as 0,0,-1
    #[arg(long, value_name = "X,Y,Z", value_parser = direction, allow_hyphen_values = true)]
    gravity: Option<Gravity>,
    /// Write only if the anchor still has this etag
    #[arg(long)]
    etag: Option<String>,
}

/// A kind of descriptor, as a flag names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Descriptor {
    /// RootSIFT, 128 bytes
    Sift,
    /// ORB, 32 bytes
    Orb,
}

impl From<Descriptor> for DescriptorKind {
    fn from(descriptor: Descriptor) -> Self {
        match descriptor {
            Descriptor::Sift => Self::RootSift,
            Descriptor::Orb => Self::Orb,
        }
    }
}

/// The result: the stored map and its quality.
#[derive(Serialize)]
struct Built {
    id: String,
    etag: String,
    format: String,
    descriptor: String,
    size_bytes: u64,
    photos: usize,
    photos_used: usize,
    landmarks: usize,
    landmarks_found: usize,
    track_length_mean: f64,
    reprojection_error_px: f64,
    extent_m: [f64; 3],
    viewing_distance_m: f64,
    poses_refined: bool,
    weak_photos: Vec<String>,
    warnings: Vec<String>,
}

/// Runs `anchorhold anchor map build`.
///
/// # Errors
/// If the files give no map, or as the cluster says.
pub(crate) async fn run(context: &Context, args: BuildArgs) -> anyhow::Result<()> {
    let model = read_model(&args)?;
    let client = context.client().await?;
    // Before the long work, so that a wrong id or key wastes no time.
    let stored = client.get_anchor(args.id.as_str()).await?.anchor.unwrap_or_default();
    args.floor.check(&stored)?;
    let pose = stored.pose;
    let origin = args.origin.unwrap_or_default();
    let down = args.gravity.map(|gravity| transform_from_wire(origin).inverse() * gravity.down());
    let gravity = down.map(|down| Gravity::new(down.into())).transpose()?;
    let tilt = pose.zip(down).and_then(|(pose, down)| tilt_warning(&pose, down.into()));
    let kind = args.descriptor.into();
    let wanted = args.landmarks.map_or(usize::MAX, |count| count as usize);
    let config =
        MapConfig { landmarks_max: wanted.min(landmarks_max(kind)), ..MapConfig::new(kind) };
    let BuiltMap { map, summary } = tokio::task::block_in_place(|| build(&model, origin, &config))?;
    let feature_map = landmark_map_to_wire(&map, gravity);
    let (format, size_bytes) = (feature_map.format.clone(), feature_map.content.len() as u64);
    // Before the map, so that the anchor is never found without its floor.
    let etag = args.floor.store(&client, &args.id, args.etag).await?;
    let request = v1::SetFeatureMapRequest {
        id: args.id.clone(),
        feature_map: Some(feature_map),
        etag: etag.unwrap_or_default(),
        ..Default::default()
    };
    let anchor = client.set_feature_map(request).await?.anchor.unwrap_or_default();
    let MapSummary { weak_photos, mut warnings, .. } = summary;
    warnings.extend(tilt.map(|tilt| tilt.replace("the orientation [", "--orientation [")));
    warnings.extend(accuracy_warning(anchor.accuracy.and_then(|it| it.horizontal_m)));
    let built = Built {
        id: args.id,
        etag: anchor.etag,
        format,
        descriptor: kind.to_string(),
        size_bytes,
        photos: summary.photos,
        photos_used: summary.photos_used,
        landmarks: summary.landmarks,
        landmarks_found: summary.landmarks_found,
        track_length_mean: summary.track_length_mean,
        reprojection_error_px: summary.reprojection_error_px,
        extent_m: summary.extent_m,
        viewing_distance_m: summary.viewing_distance_m,
        poses_refined: summary.poses_refined,
        weak_photos,
        warnings,
    };
    built.warnings.iter().for_each(|warning| output::tell(&format!("warning: {warning}")));
    output::print(context.output, &built, || built.table())
}

fn read_model(args: &BuildArgs) -> anyhow::Result<Model> {
    let (file, images) = (Model::file(&args.model).map_err(bad_input)?, args.images.as_deref());
    output::tell(&format!("reading {}", file.display()));
    let read = if args.skip_missing { Model::read_present } else { Model::read };
    read(&file, images).map_err(|error| {
        if matches!(error, Error::LostPoses { .. }) {
            let next = "leave such frames out with --skip-missing";
            return Failure::new(Exit::Usage, error.to_string(), next).into();
        }
        // A model without image sizes needs its photos to be read.
        let is_missing = Model::read_present(&file, images).is_ok();
        if is_missing { missing_photos(error) } else { bad_input(error) }
    })
}

fn missing_photos(error: Error) -> anyhow::Error {
    let next = "name their folder with --images, or leave them out with --skip-missing";
    Failure::new(Exit::Usage, format!("{:#}", anyhow::Error::new(error)), next).into()
}

/// Builds the map with one progress bar for each stage.
fn build(
    model: &Model,
    origin: v1::RigidTransform,
    config: &MapConfig,
) -> anyhow::Result<BuiltMap> {
    output::tell(&format!("building a map from {}", counted(model.photos.len() as u64, "photo")));
    let shown: Mutex<Option<(Stage, usize, Progress)>> = Mutex::new(None);
    let show = |now: anchorhold_photos::Progress| {
        let Ok(mut shown) = shown.lock() else { return };
        shown.take_if(|(stage, done, _)| *stage != now.stage || now.done < *done);
        let begin = || (now.stage, 0, Progress::new(&now.stage.to_string(), now.total as u64));
        let (_, done, bar) = shown.get_or_insert_with(begin);
        bar.add((now.done - *done) as u64);
        *done = now.done;
    };
    build_map_at(model, &transform_from_wire(origin), config, &show).map_err(|error| {
        // They may be the cause.
        model.warnings.iter().for_each(|warning| output::tell(&format!("warning: {warning}")));
        let is_missing = matches!(error, Error::MissingPhotos { .. });
        if is_missing { missing_photos(error) } else { bad_input(error) }
    })
}

/// An error of the user's files, with its causes.
pub(crate) fn bad_input(error: impl std::error::Error + Send + Sync + 'static) -> anyhow::Error {
    Failure::new(Exit::Usage, format!("{:#}", anyhow::Error::new(error)), "").into()
}

impl Built {
    fn table(&self) -> String {
        let [kept, found] =
            [self.landmarks, self.landmarks_found].map(|count| thousands(count as u64));
        let [x, y, z] = self.extent_m;
        let poses =
            if self.poses_refined { "; their poses were noisy and were refined" } else { "" };
        output::facts(&[
            ("anchor", self.id.clone()),
            (
                "map",
                format!(
                    "{} of {}, {}",
                    output::bytes(self.size_bytes),
                    self.format,
                    self.descriptor
                ),
            ),
            ("photos", format!("{} of {} used{poses}", self.photos_used, self.photos)),
            (
                "landmarks",
                format!(
                    "{kept} kept of {found}, each seen in {:.1} photos",
                    self.track_length_mean
                ),
            ),
            ("error", format!("{:.2} px mean reprojection error", self.reprojection_error_px)),
            (
                "extent",
                format!("{x:.1} x {y:.1} x {z:.1} m, seen from {:.1} m", self.viewing_distance_m),
            ),
        ])
    }
}
