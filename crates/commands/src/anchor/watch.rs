//! `anchorhold anchor watch`: prints changes as they happen, one line each.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anchorhold_client::{ClientError, Reason, escape_controls, v1};
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;

use super::query::ReadLevel;
use super::record::AnchorRecord;
use super::selection::Selection;
use crate::context::Context;
use crate::context::exit::{self, Exit, Failure};
use crate::context::output::{self, Format, tell};
use crate::context::signal::stop_signal;

#[derive(Args, Debug)]
pub(super) struct WatchArgs {
    #[command(flatten)]
    selection: Selection,
    /// Print the existing anchors first
    #[arg(long)]
    existing: bool,
    /// Continue after this token, from a watch with the same area and filter
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    resume: Option<String>,
    /// Continue after the token in this file if it exists, and keep it up to date
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Also continue if changes are not kept any more, by listing the anchors again. Remove those in the
    /// range of a `listed` line that are neither `unchanged` nor `existing` since the last `progress` line
    #[arg(long)]
    catch_up: bool,
    /// Stop once every change that was made before the start is printed
    #[arg(long, requires = "catch_up")]
    once: bool,
    /// Stop after this many events, and those that arrived with the last one
    #[arg(long, value_name = "EVENTS")]
    limit: Option<usize>,
}

/// One line for programs.
#[derive(Serialize)]
#[serde(untagged)]
enum Line<'a> {
    Event {
        r#type: String,
        time: String,
        anchor: Box<AnchorRecord>,
        #[serde(skip_serializing_if = "Option::is_none")]
        anchor_after: Option<Box<AnchorRecord>>,
    },
    Listed {
        r#type: &'a str,
        start: &'a str,
        end: &'a str,
        unchanged: &'a [String],
    },
    Progress {
        r#type: &'a str,
        resume_token: &'a str,
        existing_pending: bool,
    },
}

/// Runs `anchor watch` until it is interrupted or has done what was asked, or nobody reads its output.
pub(super) async fn run(context: &Context, args: WatchArgs) -> anyhow::Result<()> {
    let v1::ListAnchorsRequest { space, region, filter, .. } =
        args.selection.request(ReadLevel::Linearizable)?;
    let stored = args.token_file.as_deref().map(read_token).transpose()?;
    let resume_token = args.resume.clone().or(stored).unwrap_or_default();
    let include_existing = args.existing;
    let request = v1::WatchRequest {
        space,
        region,
        filter,
        include_existing,
        resume_token,
        sparse_resume_tokens: false,
        catch_up: args.catch_up,
    };
    let mut watch = context.client().await?.watch(request);
    let mut stop = std::pin::pin!(stop_signal()?);
    // The token of the last response that is printed in full.
    let (mut token, mut events) = (String::new(), 0);
    let ended = loop {
        let response = tokio::select! {
            () = &mut stop => break if args.once { Err(interrupted().into()) } else { Ok(()) },
            response = watch.next() => response,
        };
        let response = match response {
            Ok(response) => response,
            Err(error) if error.needs_watch_restart() => return Err(restart(&error, &args).into()),
            Err(error)
                if !args.once
                    && !token.is_empty()
                    && exit::of_client(&error) == Exit::Unavailable =>
            {
                tell(&format!("warning: {error}; trying again"));
                continue;
            }
            Err(error) => break Err(error.into()),
        };
        events += response.events.len();
        if !output::print_more(&render(context.output, &response, token.is_empty())?)? {
            break Ok(());
        }
        if let Some(path) = args.token_file.as_ref().filter(|_| token != response.resume_token) {
            write_token(path, &response.resume_token)?;
        }
        token = response.resume_token;
        if args.once && !response.existing_pending
            || args.limit.is_some_and(|limit| limit <= events)
        {
            break Ok(());
        }
    };
    if context.output == Format::Table && args.token_file.is_none() && !token.is_empty() {
        tell(&format!("to continue: --resume {token}"));
    }
    ended
}

fn interrupted() -> Failure {
    Failure::new(Exit::Failed, "the watch was stopped before it had caught up", "run it again")
}

fn restart(error: &ClientError, args: &WatchArgs) -> Failure {
    let first = match &args.token_file {
        Some(path) => format!("remove {} and run", path.display()),
        None => "run".to_owned(),
    };
    let is_gap = !args.catch_up && error.reason() != Some(Reason::ResumeTokenLost);
    let other = if is_gap { "continue with --catch-up, or " } else { "" };
    let next = format!(
        "{other}discard what was built from this watch, {first} it with --existing and no token"
    );
    Failure::new(Exit::Conflict, error.to_string(), next)
}

/// The lines of one response.
fn render(format: Format, response: &v1::WatchResponse, is_first: bool) -> anyhow::Result<String> {
    let mut text = String::new();
    if format == Format::Table && is_first {
        text = row(["TIME", "EVENT", "ID", "POSITION", "PROPERTIES"]);
    }
    for event in &response.events {
        let name = event.r#type().as_str_name().trim_start_matches("WATCH_EVENT_TYPE_");
        let (kind, time) = (name.to_lowercase(), event.event_time.unwrap_or_default().to_string());
        let anchor = Box::new(AnchorRecord::from(event.anchor.clone().unwrap_or_default()));
        text += &match format {
            Format::Table => row([&time, &kind, &anchor.id, &anchor.position(), &anchor.title()]),
            Format::Json | Format::Yaml => {
                let anchor_after = event.anchor_after.clone().map(|it| Box::new(it.into()));
                output::data_line(
                    format,
                    &Line::Event { r#type: kind, time, anchor, anchor_after },
                )?
            }
        };
    }
    if let Some(v1::ListedRange { start, end, unchanged }) = &response.listed {
        text += &match format {
            Format::Table => row([
                "",
                "listed",
                start,
                &format!("to {end}"),
                &format!("{} unchanged", unchanged.len()),
            ]),
            Format::Json | Format::Yaml => output::data_line(
                format,
                &Line::Listed { r#type: "listed", start, end, unchanged },
            )?,
        };
    }
    if format != Format::Table {
        let (resume_token, existing_pending) = (&*response.resume_token, response.existing_pending);
        let progress = Line::Progress { r#type: "progress", resume_token, existing_pending };
        text += &output::data_line(format, &progress)?;
    }
    Ok(text)
}

/// Columns have fixed widths: later rows are not known yet.
fn row([time, kind, id, position, title]: [&str; 5]) -> String {
    let line = format!("{time:24}  {kind:8}  {id:36}  {position:34}  {title}");
    format!("{}\n", escape_controls(line.trim_end()))
}

fn read_token(path: &Path) -> anyhow::Result<String> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Replaces the file at once, so that a kill leaves a whole token.
fn write_token(path: &Path, token: &str) -> anyhow::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".tmp");
    let written = std::fs::write(&draft, format!("{token}\n"));
    let renamed = written.and_then(|()| std::fs::rename(&draft, path));
    renamed.with_context(|| format!("cannot write {}", path.display()))
}
