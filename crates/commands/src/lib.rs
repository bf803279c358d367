//! The commands that read and write anchors, and what all commands share.
//!
//! They handle millions of rows, so a release build optimizes this crate, unlike `cli` above it.

use clap::Subcommand;
use futures::future::LocalBoxFuture;

use crate::anchor::{localize, locate};
use crate::transfer::{backup, export, import};

pub mod anchor;
mod bench;
pub mod context;
pub mod transfer;

/// A node makes and drops many small messages a second on all threads: with glibc's allocator a
/// quarter of its time under a write load went into that. It is declared here, and not in `cli`, so that
/// its entry points are optimized.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Block, unblock or erase one user of an app
    Subject(anchor::subject::SubjectArgs),
    /// Create, show, list, update and delete anchors
    Anchor(anchor::AnchorArgs),
    /// Find anchors by position
    Locate(locate::LocateArgs),
    /// Find where a photo was taken, relative to the anchors that it shows
    Localize(Box<localize::LocalizeArgs>),
    /// Import anchors from a CSV, GeoJSON, NDJSON, KML, KMZ or GPX file
    Import(import::ImportArgs),
    /// Export all anchors to a CSV, GeoJSON or NDJSON file
    Export(export::ExportArgs),
    /// Back up to a directory or a bucket, once or continuously; verify, restore and prune
    Backup(backup::BackupArgs),
    /// Measure writes, reads, searches, resolves and watches
    Bench(bench::BenchArgs),
}

/// Runs a command. The future is boxed, or the caller would compile it without optimization.
pub fn run(command: Command) -> LocalBoxFuture<'static, anyhow::Result<()>> {
    match command {
        Command::Subject(args) => Box::pin(anchor::subject::run(args)),
        Command::Anchor(args) => Box::pin(anchor::run(args)),
        Command::Locate(args) => Box::pin(locate::run(args)),
        Command::Localize(args) => Box::pin(localize::run(*args)),
        Command::Import(args) => Box::pin(import::run(args)),
        Command::Export(args) => Box::pin(export::run(args)),
        Command::Backup(args) => Box::pin(backup::run(args)),
        Command::Bench(args) => Box::pin(bench::run(args)),
    }
}
