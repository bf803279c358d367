//! Measures localization on real scenes: accuracy, and what must be refused.
//!
//! `cargo run --release -p anchorhold-photos -F benchmarks --example scenes -- [OPTIONS] SCENE...`
//!
//! * `--orb`: ORB features instead of RootSIFT.
//! * `--landmarks N`: cuts each map to its first N landmarks.
//! * `--cache DIR`: keeps features and maps there for the next run.
//! * `--verbose`: prints each outcome.
//!
//! A scene is a directory with `images/`, a COLMAP model of the mapping photos in `sparse/`, and
//! `queries.json`: `{"queries": [{"file", "camera": {"model", "width", "height", "params"},
//! "world_from_camera": 4 x 4}]}`.

use std::error::Error;
use std::path::{Path, PathBuf};

use anchorhold_localization::{
    Camera, CameraModel, DescriptorKind, Features, LandmarkMap, Localization, LocalizeConfig,
    PreparedMap, Query, Rejection, localize,
};
use anchorhold_photos::{MapConfig, Model, Photo, build_map, extract};
use nalgebra::{Matrix3, Vector3};
use serde_json::{Value, from_value, json};

type Result<T> = std::result::Result<T, Box<dyn Error>>;
type Outcome = std::result::Result<Localization, Rejection>;

struct Options {
    kind: DescriptorKind,
    landmarks_max: usize,
    cache: Option<PathBuf>,
    verbose: bool,
}

struct Scene {
    name: String,
    map: LandmarkMap,
    shots: Vec<Shot>,
}

/// A query photo with its true camera and pose.
struct Shot {
    name: String,
    camera: Camera,
    rotation: Matrix3<f64>,
    position: Vector3<f64>,
    features: Features,
    mirrored: Features,
}

fn main() -> Result<()> {
    let kind = DescriptorKind::RootSift;
    let mut options = Options { kind, landmarks_max: usize::MAX, cache: None, verbose: false };
    let (mut arguments, mut directories) = (std::env::args().skip(1), Vec::new());
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
        match argument.as_str() {
            "--orb" => options.kind = DescriptorKind::Orb,
            "--landmarks" => options.landmarks_max = value()?.parse()?,
            "--cache" => options.cache = Some(value()?.into()),
            "--verbose" => options.verbose = true,
            _ if Path::new(&argument).is_file() => {}
            _ => directories.push(PathBuf::from(argument)),
        }
    }
    if directories.is_empty() {
        return Err("name at least one scene directory".into());
    }
    let scenes = directories.iter().map(|directory| load(directory, &options));
    let scenes = scenes.collect::<Result<Vec<_>>>()?;
    scenes.iter().try_for_each(|scene| measure(scene, &scenes, options.verbose))
}

fn measure(scene: &Scene, scenes: &[Scene], verbose: bool) -> Result<()> {
    println!("{}: {} {} landmarks", scene.name, scene.map.len(), scene.map.kind());
    let map = PreparedMap::new(scene.map.clone());
    let foreign = || scenes.iter().filter(|other| other.name != scene.name).flat_map(|s| &s.shots);
    // A plain camera, as guessed from EXIF, has a central principal point, square pixels and no
    // distortion.
    for (camera, scale, sigma, is_plain) in [
        ("true camera", 1.0, 0.0, false),
        ("focal length 4 % long", 1.04, Query::FOCAL_SIGMA_EXIF, false),
        ("focal length 4 % short", 0.96, Query::FOCAL_SIGMA_EXIF, false),
        ("EXIF alone, focal length 4 % long", 1.04, Query::FOCAL_SIGMA_EXIF, true),
        ("EXIF alone, focal length 4 % short", 0.96, Query::FOCAL_SIGMA_EXIF, true),
        ("no EXIF, focal length 60 % long", 1.6, Query::FOCAL_SIGMA_UNKNOWN, true),
    ] {
        println!("  {camera}");
        let run = |shot: &Shot, features: &Features, map: &PreparedMap| -> Result<Outcome> {
            let camera = guess(&shot.camera, scale, is_plain)?;
            let query = Query::new(features.clone(), camera, sigma, None)?;
            let outcome = localize(&query, map, None, &LocalizeConfig::default(), 0);
            if verbose {
                println!("      {}: {}", shot.name, describe(shot, &outcome));
            }
            Ok(outcome)
        };
        let own = scene.shots.iter().map(|shot| run(shot, &shot.features, &map));
        print_accuracy(&scene.shots, &own.collect::<Result<Vec<_>>>()?);
        print_refusals("other scenes", foreign().map(|shot| run(shot, &shot.features, &map)))?;
        print_refusals("mirrored", scene.shots.iter().map(|shot| run(shot, &shot.mirrored, &map)))?;
        let unseen = scene.shots.iter().filter_map(|shot| {
            let rest = keep(&scene.map, |at| !in_view(shot, scene.map.positions()[at])).ok()?;
            Some(run(shot, &shot.features, &PreparedMap::new(rest)))
        });
        print_refusals("seen landmarks removed", unseen)?;
    }
    Ok(())
}

/// In meters and degrees.
fn error(shot: &Shot, found: &Localization) -> (f64, f64) {
    let pose = found.anchor_from_camera;
    let trace = pose.rotation.to_rotation_matrix().matrix().dot(&shot.rotation);
    let angle = ((trace - 1.0) / 2.0).clamp(-1.0, 1.0).acos();
    ((pose.translation.vector - shot.position).norm(), angle.to_degrees())
}

fn describe(shot: &Shot, outcome: &Outcome) -> String {
    outcome.as_ref().map_or_else(Rejection::to_string, |found| {
        let ((meters, degrees), covariance) = (error(shot, found), found.covariance);
        let sigma_cm = 100.0 * (0..3).map(|at| covariance[(at, at)]).sum::<f64>().sqrt();
        let (cm, inliers, matches) = (100.0 * meters, found.inliers.len(), found.matches);
        format!(
            "{cm:.1} cm (sigma {sigma_cm:.1}), {degrees:.2} deg, {inliers} of {matches} matches"
        )
    })
}

fn print_accuracy(shots: &[Shot], outcomes: &[Outcome]) {
    let found =
        || shots.iter().zip(outcomes).filter_map(|(shot, o)| Some((shot, o.as_ref().ok()?)));
    let mut errors: Vec<(f64, f64)> = found().map(|(shot, found)| error(shot, found)).collect();
    errors.sort_by(|a, b| a.0.total_cmp(&b.0));
    let within = |meters, degrees| errors.iter().filter(|e| e.0 < meters && e.1 < degrees).count();
    let cm = |error: Option<&(f64, f64)>| error.map_or(f64::NAN, |error| 100.0 * error.0);
    println!(
        "    found {} of {}: {} within 5 cm/2 deg, {} within 25 cm/5 deg; median {:.1} cm, \
         most {:.1} cm; fewest inliers {}",
        errors.len(),
        shots.len(),
        within(0.05, 2.0),
        within(0.25, 5.0),
        cm(errors.get(errors.len() / 2)),
        cm(errors.last()),
        found().map(|(_, found)| found.inliers.len()).min().unwrap_or(0),
    );
}

fn print_refusals(what: &str, outcomes: impl Iterator<Item = Result<Outcome>>) -> Result<()> {
    let outcomes = outcomes.collect::<Result<Vec<_>>>()?;
    let accepted = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    let refused = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let most = refused.map(Rejection::inliers).max().unwrap_or(0);
    println!("    {what}: accepted {accepted} of {}; refused up to {most} inliers", outcomes.len());
    Ok(())
}

/// With a margin of 20 %, so that whatever else matches only looks alike.
fn in_view(shot: &Shot, position: [f32; 3]) -> bool {
    let at = shot.rotation.transpose() * (Vector3::from(position.map(f64::from)) - shot.position);
    let reach = |side: u32| 0.6 * f64::from(side) * at.z / shot.camera.focal_length_px();
    at.x.abs() <= reach(shot.camera.width()) && at.y.abs() <= reach(shot.camera.height())
}

fn keep(map: &LandmarkMap, wanted: impl Fn(usize) -> bool) -> Result<LandmarkMap> {
    let kept = || (0..map.len()).filter(|&at| wanted(at));
    Ok(LandmarkMap::new(
        map.kind(),
        kept().map(|at| map.positions()[at]).collect(),
        kept().flat_map(|at| map.descriptor(at)).copied().collect(),
        kept().filter_map(|at| map.view_directions().get(at).copied()).collect(),
    )?)
}

fn guess(camera: &Camera, focal_scale: f64, is_plain: bool) -> Result<Camera> {
    let (focal_px, width, height) =
        (focal_scale * camera.focal_length_px(), camera.width(), camera.height());
    if !is_plain {
        return Ok(camera.refined(focal_px, camera.principal_point_px())?);
    }
    let params = [focal_px, f64::from(width) / 2.0, f64::from(height) / 2.0];
    Ok(Camera::new(CameraModel::SimplePinhole, width, height, &params)?)
}

fn load(directory: &Path, options: &Options) -> Result<Scene> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let listing = std::fs::read(directory.join("queries.json"));
    let listing = listing.map_err(|why| format!("{}/queries.json: {why}", directory.display()))?;
    let (listing, config): (Value, _) =
        (serde_json::from_slice(&listing)?, MapConfig::new(options.kind));
    let stored = cached(options, &name, || {
        let model = Model::read(&directory.join("sparse"), Some(&directory.join("images")))?;
        let map = build_map(&model, &config, &|_| {})?.map;
        Ok(json!([map.positions(), map.descriptors(), map.view_directions()]))
    })?;
    let (positions, descriptors, directions) = from_value(stored)?;
    let map = LandmarkMap::new(options.kind, positions, descriptors, directions)?;
    let mut shots = Vec::new();
    for query in listing["queries"].as_array().ok_or("queries.json lists no queries")? {
        let (file, camera) = (from_value::<String>(query["file"].clone())?, &query["camera"]);
        let model = camera["model"].as_str().unwrap_or_default().parse()?;
        let (width, height, params): (_, _, Vec<f64>) =
            from_value(json!([camera["width"], camera["height"], camera["params"]]))?;
        let pose: [[f64; 4]; 4] = from_value(query["world_from_camera"].clone())?;
        let features = |mirror: bool| -> Result<Features> {
            let key = format!("{name}/{file}{}", if mirror { " mirrored" } else { "" });
            let stored = cached(options, &key, || {
                let photo = Photo::open(&directory.join(&file))?;
                let found =
                    extract(&if mirror { flipped(&photo)? } else { photo }, &config.extract)?;
                Ok(json!([found.keypoints(), found.descriptors()]))
            })?;
            let (keypoints, descriptors) = from_value(stored)?;
            Ok(Features::new(options.kind, keypoints, descriptors)?)
        };
        shots.push(Shot {
            camera: Camera::new(model, width, height, &params)?,
            rotation: Matrix3::from_fn(|row, column| pose[row][column]),
            position: Vector3::from_fn(|row, _| pose[row][3]),
            features: features(false)?,
            mirrored: features(true)?,
            name: format!("{name}/{file}"),
        });
    }
    Ok(Scene { name, map: keep(&map, |at| at < options.landmarks_max)?, shots })
}

fn flipped(photo: &Photo) -> Result<Photo> {
    let rows = photo.rgb().chunks_exact(3 * photo.width() as usize);
    let rgb = rows.flat_map(|row| row.chunks_exact(3).rev().flatten()).copied().collect();
    Ok(Photo::from_rgb(photo.width(), photo.height(), rgb)?)
}

fn cached(options: &Options, key: &str, make: impl Fn() -> Result<Value>) -> Result<Value> {
    let file = format!("{} {}.json", options.kind, key.replace('/', " "));
    let path = options.cache.as_ref().map(|directory| directory.join(file));
    if let Some(bytes) = path.as_ref().and_then(|path| std::fs::read(path).ok()) {
        return Ok(serde_json::from_slice(&bytes)?);
    }
    eprintln!("extracting {key}");
    let value = make()?;
    if let Some((directory, path)) = options.cache.as_ref().zip(path) {
        std::fs::create_dir_all(directory)?;
        std::fs::write(path, value.to_string())?;
    }
    Ok(value)
}
