//! Checks the dependencies between the top-level modules of a crate.
//!
//! [`TABLES`] is the architecture inside `consensus`, `server`, `commands` and `cli`. A top-level module is a
//! root file, or `x.rs` with its folder. The check fails if a table has a cycle, if a module has no
//! row or a row no module, or if a path leads to a module that the row does not allow. A name that
//! the crate root re-exports counts as its module; one that it takes by a glob is rejected.
//! Every module may use the constants of the crate root.
//!
//! Code under `#[cfg(test)]` or `#[cfg(all(test, ...))]` does not count: a unit test may use the
//! fixtures of a higher layer. Code under any other `cfg` counts.
//!
//! Not here: finding the paths ([`scan`]), the dependencies between crates (`layers`). Method calls
//! and paths inside strings, as in `#[serde(with = "...")]`, are not seen.

mod scan;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context as _, bail};

use self::scan::{Reference, Scan};
use crate::step::Done;

/// A top-level module and those that it may use.
type Row = (&'static str, &'static [&'static str]);

/// The layers of one crate.
struct Table {
    /// The crate's root file, from the root of the workspace.
    root_file: &'static str,
    /// The lowest modules. Each may use only what its row names.
    shared: &'static [Row],
    /// The other modules. Each may use what its row names, and every shared module.
    layers: &'static [Row],
    /// Re-exports that point upward to keep a public path, as (that path, the item's own path).
    /// The crate itself must not use them.
    upward_exports: &'static [(&'static str, &'static str)],
}

/// The folders of `api` in the server, lowest first. Each may use those before it, and not `api.rs`.
const API_FOLDERS: &[&str] = &["middleware", "admin", "data"];

/// A new edge is an architecture change.
const TABLES: &[Table] = &[CONSENSUS, SERVER, COMMANDS, CLI];

const CONSENSUS: Table = Table {
    root_file: "crates/consensus/src/lib.rs",
    shared: &[
        ("format", &[]),
        ("config", &[]),
        ("error", &[]),
        ("read", &[]),
        ("hooks", &["format"]),
        ("seams", &["format", "hooks"]),
    ],
    layers: &[
        ("log", &[]),
        ("health", &["log"]),
        ("transport", &["health"]),
        ("state_machine", &["log"]),
        ("replica", &["log", "transport", "health", "state_machine"]),
        ("host", &["log", "transport", "health", "state_machine", "replica"]),
        ("worker", &["log", "transport", "health", "state_machine", "replica", "host"]),
        ("inspect", CONSENSUS_FOLDERS),
        ("service", CONSENSUS_FOLDERS),
        (
            "start",
            &[
                "log",
                "transport",
                "health",
                "state_machine",
                "replica",
                "host",
                "worker",
                "service",
            ],
        ),
    ],
    upward_exports: &[],
};

const CONSENSUS_FOLDERS: &[&str] =
    &["log", "transport", "health", "state_machine", "replica", "host", "worker"];

const SERVER: Table = Table {
    root_file: "crates/server/src/lib.rs",
    shared: &[
        ("auth", &[]),
        ("deadline", &[]),
        ("report", &[]),
        ("protocol", &["report"]),
        ("config", &["auth"]),
        ("error", &["config"]),
        ("data_format", &["error"]),
        ("migrate", &["data_format", "error"]),
        ("seams", &["config", "error"]),
        ("telemetry", &["config"]),
        ("limits", &["auth", "telemetry"]),
    ],
    layers: &[
        ("index", &[]),
        ("localizer", &[]),
        ("audit", &[]),
        ("token", &[]),
        ("watch", &[]),
        ("core", &["index", "localizer", "token", "watch"]),
        ("shard", &["index", "localizer", "watch", "core"]),
        ("coordinator", &["localizer", "core", "shard"]),
        ("scheduler", &["core", "shard", "coordinator"]),
        ("maintenance", &["index", "core", "shard", "coordinator", "scheduler"]),
        (
            "api",
            &[
                "audit",
                "token",
                "index",
                "localizer",
                "core",
                "shard",
                "coordinator",
                "scheduler",
                "maintenance",
            ],
        ),
        (
            "node",
            &[
                "audit",
                "token",
                "index",
                "watch",
                "core",
                "shard",
                "coordinator",
                "scheduler",
                "maintenance",
                "api",
            ],
        ),
    ],
    upward_exports: &[("core::Calls", "node::peer_calls::Calls")],
};

const COMMANDS: Table = Table {
    root_file: "crates/commands/src/lib.rs",
    shared: &[("context", &[])],
    layers: &[("anchor", &[]), ("transfer", &["anchor"]), ("bench", &["anchor", "transfer"])],
    upward_exports: &[],
};

const CLI: Table = Table {
    root_file: "crates/cli/src/main.rs",
    shared: &[],
    layers: &[
        ("admin", &[]),
        ("examples", &[]),
        ("groups", &[]),
        ("man", &[]),
        ("node", &[]),
        ("demo", &[]),
        ("chaos", &["node"]),
    ],
    upward_exports: &[],
};

/// Compares each crate with its table.
///
/// # Errors
/// Lists every violation, with file and line; or names the file that cannot be read.
pub(crate) fn check(root: &Path) -> anyhow::Result<Done> {
    let read = |file: &str| std::fs::read_to_string(root.join(file)).context(file.to_owned());
    let mut wrong = Vec::new();
    for table in TABLES {
        let scan = scan::scan(table.root_file, &read)?;
        wrong.extend(table.violations(&scan));
        if table.root_file == SERVER.root_file {
            wrong.extend(upward_within("api", API_FOLDERS, &scan));
        }
    }
    if !wrong.is_empty() {
        let count = wrong.len();
        bail!("{count} violations of xtask/src/folders.rs\n      {}", wrong.join("\n      "));
    }
    Ok(Done::Passed)
}

/// The paths that lead from a folder of `module` to a later one of `folders`, or to anything else in it.
fn upward_within(module: &str, folders: &[&str], scan: &Scan) -> Vec<String> {
    let problem = |reference: &Reference| {
        let Reference { file, line, .. } = reference;
        let ([top, from, ..], [other, to, ..]) = (&reference.module[..], &reference.path[..])
        else {
            return None;
        };
        let rank = |name: &str| folders.iter().position(|folder| *folder == name);
        let is_allowed = rank(from).zip(rank(to)).is_some_and(|(from, to)| to <= from);
        (top == module && other == module && !is_allowed)
            .then(|| format!("{file}:{line}: {module}::{from} -> {module}::{to} runs upward"))
    };
    scan.references.iter().filter_map(problem).collect()
}

impl Table {
    fn violations(&self, scan: &Scan) -> Vec<String> {
        let mut wrong = self.wrong_rows(scan);
        if let Some(cycle) = self.names().find_map(|name| self.cycle_from(&mut vec![name])) {
            wrong.push(format!("{}: the table has a cycle: {cycle}", self.root_file));
        }
        for reference in &scan.references {
            let Reference { file, line, .. } = reference;
            let problem = self.problem(reference, scan);
            wrong.extend(problem.map(|problem| format!("{file}:{line}: {problem}")));
        }
        wrong
    }

    fn rows(&self) -> impl Iterator<Item = &'static Row> {
        self.shared.iter().chain(self.layers)
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        self.rows().map(|(name, _)| *name)
    }

    /// The modules that `module` may use.
    fn allowed(&self, module: &str) -> Vec<&'static str> {
        let rows = self.rows().filter(|(name, _)| *name == module);
        let mut allowed: Vec<_> = rows.flat_map(|(_, used)| used.iter().copied()).collect();
        if self.layers.iter().any(|(name, _)| *name == module) {
            allowed.extend(self.shared.iter().map(|(name, _)| *name));
        }
        allowed
    }

    /// Modules that have no row, and names in the table that are no module.
    fn wrong_rows(&self, scan: &Scan) -> Vec<String> {
        let file = self.root_file;
        let missing = scan.modules.iter().filter(|(module, _)| !self.names().any(|n| n == *module));
        let missing = missing
            .map(|(module, line)| format!("{file}:{line}: module {module} is not in the table"));
        let mut stale: Vec<_> = self.rows().flat_map(|(_, used)| used.iter().copied()).collect();
        stale.extend(self.names());
        stale.retain(|name| !scan.modules.contains_key(*name));
        stale.sort_unstable();
        stale.dedup();
        let stale = stale.iter().map(|name| format!("{file}: {name} of the table is no module"));
        missing.chain(stale).collect()
    }

    /// A way along allowed edges that continues `way` and returns to its start.
    fn cycle_from(&self, way: &mut Vec<&'static str>) -> Option<String> {
        for next in self.allowed(way.last()?) {
            if way.first() == Some(&next) {
                return Some(format!("{} -> {next}", way.join(" -> ")));
            }
            if !way.contains(&next) {
                way.push(next);
                if let Some(cycle) = self.cycle_from(way) {
                    return Some(cycle);
                }
                way.pop();
            }
        }
        None
    }

    /// Why a path is not allowed where it stands.
    fn problem(&self, reference: &Reference, scan: &Scan) -> Option<String> {
        // The root file declares and re-exports every module.
        let from = reference.module.first()?;
        let path = reference.path.join("::");
        for (public, own) in self.upward_exports {
            if path == *public || path.starts_with(&format!("{public}::")) {
                return Some(format!("crate::{public} is for other crates: use crate::{own}"));
            }
            let exported = format!("{}::{}", reference.module.join("::"), reference.name());
            if reference.is_public_use && path == *own && exported == *public {
                return None;
            }
        }
        let Some(first) = reference.path.first().filter(|first| *first != "*") else {
            return Some("imports the whole crate root: name the module".to_owned());
        };
        if scan.constants.contains(first) {
            return None;
        }
        let is_module = |name: &&String| scan.modules.contains_key(*name);
        let Some(to) = Some(first).filter(is_module).or(scan.exports.get(first).filter(is_module))
        else {
            return Some(format!("crate::{path} names no top-level module: use its own path"));
        };
        // A module without a row is reported once, not for each of its paths.
        let has_row = self.names().any(|name| name == from);
        let is_allowed = to == from || self.allowed(from).contains(&to.as_str());
        (has_row && !is_allowed)
            .then(|| format!("{from} -> {to} is not an allowed edge (crate::{path})"))
    }
}
