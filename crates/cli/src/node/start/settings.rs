//! Merges settings from several origins, and names the origin of one that is wrong.

use std::collections::BTreeMap;

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_server::{ConfigError, NodeConfig};
use toml::de::DeTable;
use toml::{Table, Value};

use super::mistakes;

/// Units of time, in milliseconds.
const UNITS: [(&str, i64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// The settings given so far. Each has the right type.
#[derive(Default)]
pub(in crate::node) struct Settings {
    table: Table,
    /// The file, flag or environment variable that gave each setting last, by dotted key.
    origins: BTreeMap<String, String>,
}

impl Settings {
    /// Takes the settings of a file.
    pub(super) fn read_file(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let table: Table = toml::from_str(text).map_err(|error| {
            // The parser's own text quotes the line, which may hold the admin key.
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.map_or(1, |before| before.matches('\n').count() + 1);
            wrong(name, format!("TOML parse error at line {line}: {}", error.message()))
        })?;
        let mut leaves = Vec::new();
        for (key, value) in table {
            // The keys of `peer_dial` are addresses, with dots of their own.
            match value.as_table().filter(|section| key != "peer_dial" && !section.is_empty()) {
                Some(section) => leaves
                    .extend(section.iter().map(|(name, it)| (format!("{key}.{name}"), it.clone()))),
                None => leaves.push((key, value)),
            }
        }
        for (key, value) in leaves {
            self.set(&key, value, format!("{name}{}", line_of(text, &key)))?;
        }
        Ok(())
    }

    /// Takes one `--set a.b=value`. A value that is no TOML is text.
    pub(super) fn assign(&mut self, assignment: &str) -> Result<(), Failure> {
        let (key, text) = assignment.split_once('=').ok_or_else(|| {
            let problem = format!("--set {assignment}: there is no '='");
            Failure::new(Exit::Usage, problem, "write --set KEY=VALUE")
        })?;
        let parsed = toml::from_str::<Table>(&format!("value = {text}")).ok();
        let value = parsed.and_then(|mut parsed| parsed.remove("value"));
        let value = value.unwrap_or_else(|| Value::String(text.to_owned()));
        self.set(key, value, format!("--set {key}"))
    }

    /// Sets a dotted key, and checks that it exists and the value has its type.
    pub(super) fn set(&mut self, key: &str, value: Value, origin: String) -> Result<(), Failure> {
        let mut names: Vec<&str> = key.split('.').collect();
        let last = names.pop().unwrap_or_default();
        let mut inner = &mut self.table;
        for name in names {
            let entry = inner.entry(name).or_insert_with(|| Value::Table(Table::new()));
            let no_section = || wrong_setting(&origin, key, &format!("{name} is not a section"));
            inner = entry.as_table_mut().ok_or_else(no_section)?;
        }
        let time = value.as_str().and_then(|text| time_in(unit_ms(last)?, text));
        inner.insert(last.to_owned(), time.map_or(value, Value::Integer));
        if let Err(error) = self.table.clone().try_into::<NodeConfig>() {
            if key == "admin_key" {
                // The parser's text would quote the key.
                let problem = "must be a section with `file`, `sha256` or `plain`";
                return Err(wrong_setting(&origin, key, problem));
            }
            if is_within(key, "admin_keys") {
                // The same: a key may stand in the wrong place.
                let problem = "each key is a section [admin_keys.NAME] with a `role` (viewer, backup \
                               or admin) and `sha256` or `file`";
                return Err(wrong_setting(&origin, key, problem));
            }
            let problem = format!("{}{}", error.message(), hint(last));
            let problem = ["usize", "u64", "u32"].iter().fold(problem, |problem, rust_type| {
                problem
                    .replace(&format!("expected {rust_type}"), "expected a whole number in range")
            });
            return Err(wrong_setting(&origin, key, &problem));
        }
        self.origins.retain(|known, _| !is_within(known, key));
        self.origins.insert(key.to_owned(), origin);
        Ok(())
    }

    /// The flags and variables that gave a setting last.
    pub(in crate::node) fn origins_other_than(&self, file: &str) -> Vec<String> {
        let is_file = |origin: &str| {
            origin.strip_prefix(file).is_some_and(|line| line.is_empty() || line.starts_with(':'))
        };
        self.origins.values().filter(|origin| !is_file(origin)).cloned().collect()
    }

    /// The configuration, if a node would accept it.
    pub(super) fn validated(self) -> anyhow::Result<NodeConfig> {
        self.checked_by(|config| config.validate().and_then(|()| mistakes::check_new_node(config)))
    }

    /// The configuration, if `check` accepts it.
    pub(in crate::node) fn checked_by(
        mut self,
        check: fn(&NodeConfig) -> Result<(), ConfigError>,
    ) -> anyhow::Result<NodeConfig> {
        // Configurations that say "never" with a huge number must keep working.
        for (section, table) in &mut self.table {
            for (name, value) in table.as_table_mut().into_iter().flatten() {
                let most = NodeConfig::unlimited(&format!("{section}.{name}"));
                if let (Value::Integer(value), Some(most)) = (value, most) {
                    *value = most.cast_signed().min(*value);
                }
            }
        }
        let mut config: NodeConfig = self.table.try_into()?;
        let checked = mistakes::expand_paths(&mut config).and_then(|()| check(&config));
        let Err(error) = checked else { return Ok(config) };
        // A rule between two settings names the other one in its text.
        let words = error.problem.split(|it: char| !it.is_alphanumeric() && !"._".contains(it));
        let named: Vec<&str> = words.filter(|word| word.contains('_')).collect();
        let is_at_fault = |key: &str| {
            is_within(key, error.setting) || is_within(error.setting, key) || named.contains(&key)
        };
        let at_fault = self.origins.iter().filter(|(key, _)| is_at_fault(key));
        let mut origins: Vec<&str> = at_fault.map(|(_, origin)| origin.as_str()).collect();
        origins.dedup();
        let origin =
            if origins.is_empty() { "configuration".to_owned() } else { origins.join(", ") };
        Err(wrong_setting(&origin, error.setting, &error.problem).into())
    }
}

/// Where a dotted key stands in a file, as `:LINE`; empty if it is not found.
fn line_of(text: &str, key: &str) -> String {
    let offset = || {
        let top = DeTable::parse(text).ok()?;
        let (first, rest) = key.split_once('.').map_or((key, None), |(a, b)| (a, Some(b)));
        let value = top.get_ref().get(first)?;
        let value = rest.map_or(Some(value), |rest| value.get_ref().get(rest))?;
        text.get(..value.span().start)
    };
    offset().map(|before| format!(":{}", before.matches('\n').count() + 1)).unwrap_or_default()
}

/// Whether a key is `outer`, or lies in the section of that name.
fn is_within(key: &str, outer: &str) -> bool {
    key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn wrong(origin: &str, problem: String) -> Failure {
    Failure::new(Exit::Usage, format!("{origin}: {problem}"), "")
}

/// Names the setting too, unless its origin does so already.
fn wrong_setting(origin: &str, key: &str, problem: &str) -> Failure {
    let is_named =
        origin == format!("--set {key}") || origin == format!("--{}", key.replace(['_', '.'], "-"));
    wrong(origin, if is_named { problem.to_owned() } else { format!("{key}: {problem}") })
}

/// What a setting takes, where the parser's words do not say it.
fn hint(name: &str) -> &'static str {
    if name.ends_with("_address") {
        "; write IP:PORT, such as 127.0.0.1:6480, not a host name"
    } else if unit_ms(name).is_some() {
        "; write a whole number, or one with a unit: ms, s, m, h or d"
    } else {
        ""
    }
}

/// Milliseconds in the unit of a setting, if it is a time.
fn unit_ms(name: &str) -> Option<i64> {
    if name.split('_').any(|word| word == "ms") {
        Some(1)
    } else {
        name.ends_with("_s").then_some(1_000)
    }
}

/// A time such as `5s` as a whole number of units; `None` if it is none.
fn time_in(unit_ms: i64, text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
    let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit)?;
    let ms = number.parse::<i64>().ok()?.checked_mul(*factor)?;
    (ms % unit_ms == 0).then_some(ms / unit_ms)
}
