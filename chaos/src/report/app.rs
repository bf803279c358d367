//! What became of the user's own app, and its part of the page.

use serde::{Deserialize, Serialize};

use super::Report;
use super::text::{counted, escaped, moment};

/// `app.json`, which is also part of the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AppRecord {
    /// How it ended.
    pub end: AppEnd,
    /// When, in nanoseconds since the run's start.
    pub ended_ns: u64,
    /// When it was told that the faults are over; `None` if it did not run that long.
    pub done_ns: Option<u64>,
    /// The end of its standard output and standard error, with asterisks for its key.
    pub output: String,
    /// The bytes of output before that.
    pub output_bytes_omitted: u64,
}

/// How an app ended.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum AppEnd {
    /// It exited.
    Exited {
        /// Its exit code.
        code: i32,
    },
    /// A signal that the harness did not send ended it.
    Signalled {
        /// The signal's number.
        signal: i32,
    },
    /// The harness ended it, because it did not begin or finish in time.
    Hung {
        /// The time that it had.
        timeout_s: f64,
    },
    /// The run was broken off first.
    Interrupted,
}

/// The app's output; nothing if the run had no app.
pub(super) fn section(report: &Report) -> String {
    report.app.as_ref().map(card).unwrap_or_default()
}

fn card(app: &AppRecord) -> String {
    let omitted = match app.output_bytes_omitted {
        0 => String::new(),
        bytes => format!(" Its output is shown without the first {}.", counted(bytes, "byte")),
    };
    let output = match app.output.as_str() {
        "" => "<p>It printed nothing.</p>".to_owned(),
        text => format!("<pre style=\"max-height:32em\">{}</pre>", escaped(text)),
    };
    let ended = moment(app.ended_ns);
    format!(
        "<h2>Your app</h2><div class=\"card\"><p>It ended at {ended}.{omitted}</p>{output}</div>"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_shown_as_text() {
        let card = card(&AppRecord {
            end: AppEnd::Interrupted,
            ended_ns: 0,
            done_ns: None,
            output: "</pre><b>\x1b[2J\n".to_owned(),
            output_bytes_omitted: 7,
        });
        assert!(card.contains(">&lt;/pre&gt;&lt;b&gt;\\u001b[2J\n</pre>"), "{card}");
        assert!(card.contains("without the first 7 bytes"), "{card}");
    }
}
