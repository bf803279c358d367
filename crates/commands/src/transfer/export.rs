//! `anchorhold export`: writes all anchors of the account, page by page.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::{BufWriter, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anchorhold_client::{Client, Reason, v1};
use anchorhold_files::{AnchorRecord, FileFormat, Writer, counted, is_gzip};
use anchorhold_proto::query::Expression;
use anchorhold_proto::text::to_hex;
use anyhow::{Context as _, bail};
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost_types::Timestamp;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::Code;

use crate::anchor::query::ReadLevel;
use crate::anchor::selection::Selection;
use crate::context::duration::Moment;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, tell};
use crate::context::{ClientArgs, Context};
use crate::transfer::map_dir::MapDir;

/// `anchorhold export`.
#[derive(Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The file to write; compressed if its name ends in .gz [default: standard output]
    file: Option<PathBuf>,
    /// File format [default: detected from the file name, else ndjson]
    #[arg(long, value_parser = written_formats())]
    format: Option<FileFormat>,
    /// Write the anchors' feature maps to this directory; maps that are already there are not fetched
    /// again [default: FILE.maps]
    #[arg(long, value_name = "DIR")]
    feature_maps: Option<PathBuf>,
    /// Leave the feature maps out
    #[arg(long, conflicts_with = "feature_maps")]
    no_feature_maps: bool,
    #[command(flatten)]
    selection: Selection,
    /// Only anchors created or changed at this time or later: RFC 3339, or a duration ago such as 2h.
    /// A write gets its time before it commits, so to miss none, give a time 10 s before the last export
    /// began. Deletes and restored anchors do not show as changes.
    /// With it, nodes that run with --salvage are read if no other endpoint answers
    #[arg(long, value_name = "TIME", value_parser = time)]
    changed_since: Option<Timestamp>,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

/// The result of an export to a file.
#[derive(Serialize)]
struct Exported {
    anchors: u64,
    file: String,
    format: FileFormat,
    /// Anchors whose feature map is in the directory of maps.
    feature_maps: u64,
    /// Anchors whose feature map was not exported.
    feature_maps_left_out: u64,
    /// Anchors that are written without their feature map, because the cluster has lost it.
    feature_maps_lost: u64,
}

/// How many anchors were written.
struct Written {
    anchors: u64,
    with_map: u64,
    with_lost_map: u64,
    /// The hexadecimal hashes of the maps that the rows name.
    named: BTreeSet<String>,
}

/// Feature maps fetched at once.
const MAPS_AT_ONCE: usize = 8;

fn written_formats() -> impl clap::builder::TypedValueParser<Value = FileFormat> {
    use clap::ValueEnum as _;
    use clap::builder::{PossibleValuesParser, TypedValueParser as _};
    let formats = FileFormat::value_variants().iter().filter(|format| format.is_written());
    PossibleValuesParser::new(formats.filter_map(FileFormat::to_possible_value))
        .try_map(|name| FileFormat::from_str(&name, false))
}

/// Runs `anchorhold export`.
///
/// # Errors
/// If the file cannot be written, or as the cluster says.
pub(crate) async fn run(args: ExportArgs) -> anyhow::Result<()> {
    let is_stdout = args.file.as_deref().is_none_or(|path| path == Path::new("-"));
    export(args).await.or_else(|error| {
        // `| head` has seen enough. A broken connection is a `ClientError`.
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        if is_stdout && kind == Some(std::io::ErrorKind::BrokenPipe) { Ok(()) } else { Err(error) }
    })
}

async fn export(args: ExportArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let format = match (args.format, path) {
        (Some(format), _) => format,
        (None, Some(path)) => FileFormat::of(path).filter(|it| it.is_written()).with_context(|| {
            let path = path.display();
            format!("{path}: the name does not tell the format; add --format csv, tsv, geojson or ndjson")
        })?,
        (None, None) => FileFormat::Ndjson,
    };
    let request = args.selection.request(args.consistency)?;
    let client = connect(&context, &args).await?;
    let maps = args.feature_maps.as_deref().map(MapDir::create).transpose()?;
    let (out, target): (Box<dyn Write + Send>, _) = match path {
        Some(path) => {
            let (file, target) = Target::create(path)?;
            (Box::new(file), Some(target))
        }
        None => (Box::new(std::io::stdout()), None),
    };
    // What is no file may be standard output under another name, which must hold only anchors.
    let file = target.as_ref().filter(|target| target.part.is_some());
    let is_file = file.is_some();
    let beside = file.map(|it| MapDir::beside(&it.path));
    // The last export to this name may still be pruning.
    drop(beside.as_ref().map(MapDir::lock));
    let beside = beside.filter(|_| maps.is_none());
    let maps = maps.or(beside.clone().filter(|_| !args.no_feature_maps));
    let written = if path.is_some_and(is_gzip) {
        let mut packed = GzEncoder::new(out, Compression::fast());
        let counts = write(&client, &args, request, maps.as_ref(), format, &mut packed).await?;
        packed.finish()?;
        counts
    } else {
        write(&client, &args, request, maps.as_ref(), format, &mut { out }).await?
    };
    let Written { anchors, with_map: feature_maps, with_lost_map, named } = written;
    target.map_or(Ok(()), |target| finish(target, beside.as_ref(), &named))?;
    tell(&format!("{} exported", counted(anchors, "anchor")));
    match (counted(feature_maps, "feature map"), &maps) {
        _ if feature_maps == 0 => {}
        (count, Some(maps)) => tell(&format!("{count} in {}", maps.dir().display())),
        (count, None) if args.no_feature_maps => tell(&format!("{count} left out")),
        // Only now, so that a pipeline which ignores the exit code gets no truncated list.
        (count, None) => {
            let problem = format!("the export has every anchor, but lacks {count}");
            let next = "export to a file, give --feature-maps DIR, or give --no-feature-maps";
            return Err(Failure::new(Exit::Usage, problem, next).into());
        }
    }
    if let Some(path) = path.filter(|_| is_file && context.output != Format::Table) {
        let exported = Exported {
            anchors,
            file: path.display().to_string(),
            format,
            feature_maps: if maps.is_some() { feature_maps } else { 0 },
            feature_maps_left_out: if maps.is_some() { 0 } else { feature_maps },
            feature_maps_lost: with_lost_map,
        };
        output::print(context.output, &exported, String::new)?;
    }
    if with_lost_map == 0 { Ok(()) } else { Err(maps_lost(with_lost_map).into()) }
}

/// Gives the file its name, and deletes the maps beside it that no row names.
fn finish(target: Target, beside: Option<&MapDir>, named: &BTreeSet<String>) -> anyhow::Result<()> {
    // The next export can begin as soon as the file has its name.
    let locked = beside.and_then(|maps| Some((maps, maps.lock()?)));
    target.finish()?;
    let Some((maps, _lock)) = locked else { return Ok(()) };
    let dir = maps.dir().display();
    let cannot = || format!("the export is whole, but old maps in {dir} cannot be deleted");
    maps.prune(named).with_context(cannot)
}

fn maps_lost(count: u64) -> Failure {
    let problem = format!(
        "the export has every anchor, but lacks {} that the cluster has lost, listed above",
        counted(count, "feature map")
    );
    let next = "upload such a map again or run `anchorhold backup restore LOCATION --account NAME \
                --maps-only`, and repeat the export";
    Failure::new(Exit::Damaged, problem, next)
}

/// Connects to the cluster. With `--changed-since`, as the runbooks have it, also to fenced nodes if no
/// other endpoint answers.
async fn connect(context: &Context, args: &ExportArgs) -> anyhow::Result<Client> {
    let config = context.client_config(1)?;
    match Client::connect(config.clone()).await {
        Err(error)
            if error.reason() == Some(Reason::NodeFenced) && args.changed_since.is_some() =>
        {
            tell(
                "warning: only fenced nodes answer; exporting what they had when they were fenced",
            );
            Ok(Client::connect_for_salvage(config).await?)
        }
        connected => Ok(connected?),
    }
}

async fn write(
    client: &Client,
    args: &ExportArgs,
    request: v1::ListAnchorsRequest,
    maps: Option<&MapDir>,
    format: FileFormat,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Written> {
    let narrowed = args.changed_since.and_then(|since| only_changed(request.clone(), since));
    let mut pages = client.list_all(narrowed.unwrap_or(request));
    let mut page = pages.next_page().await?;
    let mut out = BufWriter::new(out);
    let mut file = Writer::begin(format, &mut out)?;
    let (mut with_map, mut with_lost_map, mut named) = (0, 0, BTreeSet::new());
    loop {
        if let Some(since) = args.changed_since {
            page.retain(|anchor| has_changed_since(anchor, since));
        }
        if let Some(maps) = maps {
            with_lost_map += fetch_maps(client, maps, args.consistency, &mut page).await?;
        }
        for anchor in page {
            with_map += u64::from(anchor.feature_map.is_some());
            named.extend(anchor.feature_map.as_ref().map(|map| to_hex(&map.sha256)));
            file.add(&AnchorRecord::from(anchor))?;
        }
        if pages.is_at_end() {
            return Ok(Written { anchors: file.end()?, with_map, with_lost_map, named });
        }
        page = pages.next_page().await?;
    }
}

/// Adds the time to a listing's expression; `None` if that would cross its limits.
fn only_changed(
    mut request: v1::ListAnchorsRequest,
    since: Timestamp,
) -> Option<v1::ListAnchorsRequest> {
    let expression = &mut request.filter.get_or_insert_default().expression;
    let own = if expression.is_empty() { String::new() } else { format!(" AND ({expression})") };
    *expression = format!("update_time >= \"{since}\"{own}");
    Expression::parse(expression).is_ok().then_some(request)
}

fn time(text: &str) -> Result<Timestamp, String> {
    Moment::parse(text).map(Moment::in_past)
}

fn has_changed_since(anchor: &v1::Anchor, since: Timestamp) -> bool {
    anchor.update_time.is_none_or(|at| (since.seconds, since.nanos) <= (at.seconds, at.nanos))
}

/// A file that takes its name only when it is whole: what was there before stays until then.
struct Target {
    path: PathBuf,
    /// Where it is written, and a handle to it. `None` for what is no file, such as a pipe.
    part: Option<(PathBuf, File)>,
}

impl Target {
    fn create(path: &Path) -> anyhow::Result<(File, Self)> {
        // A link stays one.
        let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let old = std::fs::metadata(path).ok();
        let is_other = old.as_ref().is_some_and(|old| !old.is_file());
        let mut part = path.as_os_str().to_owned();
        if !is_other {
            part.push(".part");
        }
        let part = PathBuf::from(part);
        let cannot = || format!("cannot create {}", part.display());
        // Nothing is cut before it is known that nobody else writes it.
        let mut options = File::options();
        options.write(true).create(true).truncate(is_other);
        let mut file = options.open(&part).with_context(cannot)?;
        if !is_other {
            loop {
                // Some file systems have no locks.
                if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                    bail!("another export is writing {}", part.display());
                }
                if is_at(&file, &part) {
                    break;
                }
                // It was finished between the two, and has its own name now.
                file = options.open(&part).with_context(cannot)?;
            }
            file.set_len(0).with_context(cannot)?;
        }
        if let Some(old) = old.filter(std::fs::Metadata::is_file) {
            file.set_permissions(old.permissions()).with_context(cannot)?;
        }
        let handle = if is_other { None } else { Some(file.try_clone().with_context(cannot)?) };
        let target = Self { path: path.to_owned(), part: handle.map(|handle| (part, handle)) };
        Ok((file, target))
    }

    fn finish(mut self) -> anyhow::Result<()> {
        let Some((part, file)) = &self.part else { return Ok(()) };
        file.sync_all().with_context(|| format!("cannot write {}", part.display()))?;
        let renamed = std::fs::rename(part, &self.path);
        let whole = format!("everything is exported to {}", part.display());
        // Whole by now, whatever its name is.
        self.part = None;
        renamed.with_context(|| format!("{whole}, which cannot replace {}", self.path.display()))
    }
}

/// Whether a file has this name.
fn is_at(file: &File, path: &Path) -> bool {
    let place = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    let (here, there) = (file.metadata().map(place), std::fs::metadata(path).map(place));
    here.is_ok_and(|here| there.is_ok_and(|there| here == there))
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some((part, _)) = &self.part {
            // It holds a part of the anchors, and would pass for all.
            drop(std::fs::remove_file(part));
        }
    }
}

/// Fetches the feature maps of some anchors that are not there yet. An anchor whose map is another one
/// by now, or gone or lost, says so afterwards. Names the lost ones, and returns their number.
async fn fetch_maps(
    client: &Client,
    maps: &MapDir,
    consistency: ReadLevel,
    page: &mut [v1::Anchor],
) -> anyhow::Result<u64> {
    let is_missing = |anchor: &v1::Anchor| {
        anchor.feature_map.as_ref().is_some_and(|map| maps.problem(map).is_some())
    };
    let mut missing: Vec<&mut v1::Anchor> =
        page.iter_mut().filter(|anchor| is_missing(anchor)).collect();
    let mut lost = 0;
    for some in missing.chunks_mut(MAPS_AT_ONCE) {
        let mut open = JoinSet::new();
        for (number, anchor) in some.iter().enumerate() {
            let (client, maps, id) = (client.clone(), maps.clone(), anchor.id.clone());
            let request = v1::GetFeatureMapRequest { id, read: Some(consistency.to_wire()) };
            open.spawn(async move {
                let action = format!("cannot read the feature map of {}", request.id);
                let (map, is_lost) = match client.get_feature_map(request).await {
                    Ok(reply) => (reply.feature_map, false),
                    Err(error) if is_gone(error.reason()) => (None, false),
                    Err(error) if error.code() == Code::DataLoss => (None, true),
                    Err(error) => return Err(error).context(action),
                };
                anyhow::Ok((number, map.map(|map| maps.write(map)).transpose()?, is_lost))
            });
        }
        while let Some(fetched) = open.join_next().await {
            let (number, map, is_lost) = fetched??;
            if is_lost {
                lost += 1;
                tell(&format!("{}: its feature map is lost", some[number].id));
            }
            // Only the listed summary has the map's quality.
            let listed = some[number].feature_map.take();
            some[number].feature_map = map.map(|map| {
                listed
                    .filter(|it| it.sha256 == map.sha256 && it.format == map.format)
                    .unwrap_or(map)
            });
        }
    }
    Ok(lost)
}

fn is_gone(reason: Option<Reason>) -> bool {
    matches!(reason, Some(Reason::FeatureMapNotFound | Reason::AnchorNotFound))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_anchor_has_changed_since_its_update_time_and_any_earlier_one() {
        let update_time = time("2027-01-09T10:00:03.5Z").ok();
        let anchor = v1::Anchor { update_time, ..v1::Anchor::default() };
        let has_changed = |since| has_changed_since(&anchor, time(since).unwrap());
        assert!(has_changed("2027-01-09T10:00:03Z") && has_changed("2027-01-09T11:00:03.5+01:00"));
        assert!(!has_changed("2027-01-09T10:00:03.501Z"));
        assert!(time("yesterday").is_err() && time("2027-02-30T00:00:00Z").is_err());
    }
}
