//! What an import says about its file before it sends anything.

use anchorhold_files::{AnchorRecord, Column, FileFormat, counted, describe};
use serde::Serialize;

use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, tell, thousands};
use crate::transfer::source::Source;
use crate::transfer::update::{Changes, Compared};
use crate::transfer::validate::Scan;

/// Bad rows shown, at most.
const BAD_ROWS_SHOWN: usize = 20;

/// The result of `import --dry-run`.
#[derive(Serialize)]
struct DryRun<'a> {
    dry_run: bool,
    /// Anchors that would be sent.
    anchors: u64,
    /// Bad rows that would be left out.
    rows_skipped: u64,
    /// Only with `--update`.
    #[serde(flatten)]
    changes: Option<Changes>,
    format: FileFormat,
    encoding: &'a str,
    columns: &'a [Column],
    notices: &'a [String],
    /// The first of the bad rows.
    bad_rows: Vec<BadRow<'a>>,
    /// They have no id, etag or revision yet.
    first_anchors: &'a [AnchorRecord],
}

#[derive(Serialize)]
struct BadRow<'a> {
    line: u64,
    problem: &'a str,
}

/// Says which column became which field, and what else the user should know.
pub fn tell_reading(source: &Source, scanned: &Scan) {
    for line in describe(&scanned.survey.columns) {
        tell(&line);
    }
    for notice in &scanned.survey.notices {
        tell(&format!("warning: {}: {notice}", source.name));
    }
    if scanned.rows + scanned.bad_rows == 0 {
        tell(&format!("warning: {} has no rows", source.name));
    }
}

/// Shows the bad rows, and refuses them unless they may be left out.
pub(super) fn check_rows(source: &Source, scanned: &Scan, may_skip: bool) -> anyhow::Result<()> {
    let runs = scanned.bad.chunk_by(|one, next| one.1 == next.1).take(BAD_ROWS_SHOWN);
    let mut shown = 0;
    for run in runs {
        let (line, problem) = &run[0];
        let more = match run.len() as u64 - 1 {
            0 => String::new(),
            more => {
                format!(" (and {}, up to line {})", counted(more, "more row"), run[run.len() - 1].0)
            }
        };
        tell(&format!("{}:{line}: {problem}{more}", source.name));
        shown += run.len() as u64;
    }
    if shown < scanned.bad_rows {
        tell(&format!("... and {}", counted(scanned.bad_rows - shown, "more bad row")));
    }
    if scanned.survey.is_swapped {
        let problem = "latitude and longitude seem swapped, so the rows that are in range would be \
                       misplaced; nothing was imported";
        let next = match source.options.mapping.swaps_lat_lon {
            true => {
                "mend or delete these rows; only if all rows are swapped, leave out --swap-lat-lon"
            }
            false => "mend or delete these rows; only if all rows are swapped, give --swap-lat-lon",
        };
        return Err(Failure::new(Exit::Usage, problem, next).into());
    }
    if scanned.bad_rows == 0 || may_skip {
        return Ok(());
    }
    let (bad, all) = (thousands(scanned.bad_rows), counted(scanned.bad_rows + scanned.rows, "row"));
    let verb = if scanned.bad_rows == 1 { "is" } else { "are" };
    let problem = format!("{bad} of {all} {verb} bad; nothing was imported");
    Err(Failure::new(Exit::Usage, problem, "mend them, or leave them out by --skip-bad").into())
}

/// Names the rows of an export that an update does not apply, and fails if there are any.
pub(super) fn check_outdated(source: &Source, compared: &Compared) -> anyhow::Result<()> {
    for (line, problem) in compared.outdated.iter().take(BAD_ROWS_SHOWN) {
        tell(&format!("{}:{line}: {problem}", source.name));
    }
    if compared.changes.outdated == 0 {
        return Ok(());
    }
    let count = counted(compared.changes.outdated, "row");
    let problem =
        format!("{count} not applied: the etag is outdated, so that would undo later writes");
    Err(Failure::new(Exit::Conflict, problem, "edit a new export, or give --overwrite").into())
}

/// Refuses a file whose feature maps are not all there, unless they may be left out.
pub(super) fn check_maps(source: &Source, scanned: &Scan, may_skip: bool) -> anyhow::Result<()> {
    if scanned.maps_left_out != 0 && !may_skip {
        let count = counted(scanned.maps_left_out, "feature map");
        let dir =
            if source.is_pipe { "of maps".to_owned() } else { format!("{}.maps", source.name) };
        let problem =
            format!("the rows name {count}, and there is no directory {dir}; nothing was imported");
        let next = "name their directory with --feature-maps DIR, or give --no-feature-maps";
        return Err(Failure::new(Exit::Usage, problem, next).into());
    }
    if scanned.maps_missing.is_empty() {
        return Ok(());
    }
    for (line, problem) in scanned.maps_missing.iter().take(BAD_ROWS_SHOWN) {
        tell(&format!("{}:{line}: {problem}", source.name));
    }
    let next = "complete the directory, or import with --no-feature-maps and give them later";
    Err(Failure::new(Exit::Usage, "feature maps are missing; nothing was imported", next).into())
}

/// Prints what an import would store.
pub(super) fn print_dry_run(
    format: Format,
    scanned: &Scan,
    changes: Option<Changes>,
) -> anyhow::Result<()> {
    if let Some(Changes { created, updated, unchanged, outdated }) = changes {
        let [created, updated, unchanged] = [created, updated, unchanged].map(thousands);
        let more = if outdated == 0 {
            String::new()
        } else {
            format!(", {} outdated", thousands(outdated))
        };
        tell(&format!(
            "would be: {created} created, {updated} updated, {unchanged} unchanged{more}"
        ));
    }
    tell(&format!("{} can be imported; nothing was written", counted(scanned.rows, "anchor")));
    if format == Format::Table {
        return Ok(());
    }
    let survey = &scanned.survey;
    let dry_run = DryRun {
        dry_run: true,
        anchors: scanned.rows,
        rows_skipped: scanned.bad_rows,
        changes,
        format: survey.format,
        encoding: survey.encoding,
        columns: &survey.columns,
        notices: &survey.notices,
        bad_rows: scanned
            .bad
            .iter()
            .map(|(line, problem)| BadRow { line: *line, problem })
            .collect(),
        first_anchors: &scanned.first,
    };
    output::print(format, &dry_run, String::new)
}
