//! `anchorhold anchor map build|put|get|rm`.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anchorhold_client::v1;
use anyhow::Context as _;
use clap::Subcommand;
use serde::Serialize;

use crate::anchor::map_build::{self, BuildArgs};
use crate::anchor::query::ReadLevel;
use crate::context::Context;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, counted};

#[derive(Subcommand, Debug)]
pub(crate) enum MapCommand {
    /// Build an anchor's feature map from photos with known poses, so that `localize` finds it
    Build(BuildArgs),
    /// Upload an anchor's feature map, replacing any existing one
    Put {
        /// The anchor's id
        id: String,
        /// The file that holds the map; `-` is standard input
        file: PathBuf,
        /// Name of the map's format, which tells its readers how to decode it
        #[arg(long, value_name = "NAME")]
        format: String,
        /// Write only if the anchor still has this etag
        #[arg(long)]
        etag: Option<String>,
        /// Idempotency key (a UUID): a retry with the same one takes effect only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Write an anchor's feature map to a file
    Get {
        /// The anchor's id
        id: String,
        /// The file [default: standard output]
        file: Option<PathBuf>,
        /// Read consistency: linearizable, bounded:SECONDS or local
        #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
        consistency: ReadLevel,
    },
    /// Delete an anchor's feature map
    #[command(visible_alias = "delete")]
    Rm {
        /// The anchor's id
        id: String,
        /// Delete only if the anchor still has this etag
        #[arg(long)]
        etag: Option<String>,
    },
}

/// The result of `anchor map get` into a file.
#[derive(Serialize)]
struct Fetched {
    id: String,
    file: String,
    format: String,
    size_bytes: u64,
}

/// Runs `anchorhold anchor map`. Gives the anchor if it was changed.
///
/// # Errors
/// As the cluster says, or if a file cannot be read or written.
pub(crate) async fn run(
    context: &Context,
    command: MapCommand,
) -> anyhow::Result<Option<v1::Anchor>> {
    match command {
        MapCommand::Build(args) => map_build::run(context, args).await.map(|()| None),
        MapCommand::Put { id, file, format, etag, request_id } => {
            let content = read(&file)?.into();
            let request = v1::SetFeatureMapRequest {
                id,
                feature_map: Some(v1::FeatureMap { format, content }),
                etag: etag.unwrap_or_default(),
                request_id: request_id.unwrap_or_default(),
                ..Default::default()
            };
            Ok(context.client().await?.set_feature_map(request).await?.anchor)
        }
        MapCommand::Get { id, file, consistency } => {
            get(context, id, file.as_deref(), consistency).await?;
            Ok(None)
        }
        MapCommand::Rm { id, etag } => {
            let etag = etag.unwrap_or_default();
            let request = v1::DeleteFeatureMapRequest { id, etag, ..Default::default() };
            Ok(context.client().await?.delete_feature_map(request).await?.anchor)
        }
    }
}

async fn get(
    context: &Context,
    id: String,
    file: Option<&Path>,
    consistency: ReadLevel,
) -> anyhow::Result<()> {
    if file.is_none() && std::io::stdout().is_terminal() {
        let problem = "a feature map is binary, and standard output is a terminal";
        return Err(Failure::new(Exit::Usage, problem, "name a file, or use a pipe").into());
    }
    let request =
        v1::GetFeatureMapRequest { read: Some(consistency.to_wire()), ..id.as_str().into() };
    let reply = context.client().await?.get_feature_map(request).await?;
    let v1::FeatureMap { format, content } = reply.feature_map.unwrap_or_default();
    match file {
        Some(path) => std::fs::write(path, &content)
            .with_context(|| format!("cannot write {}", path.display()))?,
        None => std::io::stdout().lock().write_all(&content)?,
    }
    let size_bytes = content.len() as u64;
    output::tell(&format!("{} of {format}", counted(size_bytes, "byte")));
    // Without a file, the map itself is the output.
    let Some(file) = file.map(|path| path.display().to_string()) else { return Ok(()) };
    output::print_data(context.output, &Fetched { id, file, format, size_bytes })
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file != Path::new("-") {
        return std::fs::read(file).with_context(|| format!("cannot read {}", file.display()));
    }
    let mut content = Vec::new();
    std::io::stdin().lock().read_to_end(&mut content).context("cannot read standard input")?;
    Ok(content)
}
