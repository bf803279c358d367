//! Generates `docs/reference/configuration.md` from the structs of settings and the defaults that the binary
//! prints.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;

use anchorhold_tests::binary;

use super::{check_generated, read};

const HEAD: &str = "\
# Configuration

A node reads its settings from the TOML file of `anchorhold start --config FILE`.
`--set SECTION.NAME=VALUE` sets any of them on the command line, and the common ones have
[flags and `ANCHORHOLD_*` variables](cli.md#anchorhold-start) of their own. Flags override variables, and
variables override the file. `--print-config` checks and prints the result. A change takes effect at the next start,
but SIGHUP [reloads some settings](../operate/operations.md#reload-the-configuration).

A setting's name gives its unit: `_ms` is milliseconds, and `_s` is seconds. Such a setting also accepts a whole number
followed by `ms`, `s`, `m`, `h` or `d`, as in `down_ms = \"10m\"`.

The maximum is 10^9 seconds for times, 2^60 bytes for sizes, 10^6 for `bulk_rests` and `renew_factor`, and 10^9 for other
numbers. The node lowers a larger value to the maximum, except that it refuses one for `scans_max` and `localize_threads`.

[Concepts](../concepts.md#terms) explains the terms.
";

/// Each section of the file, with the struct that it is read into and the source file of that.
const SETTINGS: [(&str, &str, &str); 7] = [
    ("", "NodeConfig", "crates/server/src/config.rs"),
    ("admin_key", "AdminKey", "crates/server/src/config.rs"),
    ("tls", "TlsConfig", "crates/server/src/config/tls.rs"),
    ("consensus", "ConsensusConfig", "crates/consensus/src/config.rs"),
    ("disk", "DiskConfig", "crates/server/src/config.rs"),
    ("placement", "PlacementSettings", "crates/server/src/config/placement.rs"),
    ("limits", "Limits", "crates/server/src/config.rs"),
];

#[test]
fn the_page_of_settings_lists_every_one_with_its_default() {
    let printed = Command::new(binary::anchorhold().unwrap())
        .args(["start", "--print-config"])
        .env_clear()
        .output()
        .unwrap();
    let (mut defaults, mut section) = (BTreeMap::new(), "");
    let printed = String::from_utf8(printed.stdout).unwrap();
    for line in printed.lines() {
        section = line.strip_prefix('[').map_or(section, |name| name.trim_end_matches(']'));
        if let Some((name, default)) = line.split_once(" = ") {
            defaults.insert((section, name), default);
        }
    }
    let mut page = String::from(HEAD);
    // What the top of the file says of each section.
    let mut sections: BTreeMap<&str, String> = BTreeMap::new();
    let sources = SETTINGS.map(|(.., path)| read(path));
    for ((section, name, _), source) in SETTINGS.into_iter().zip(&sources) {
        let heading = if section.is_empty() { "At the top of the file" } else { section };
        write!(page, "\n## {heading}\n\n").unwrap();
        if let Some(meaning) = sections.remove(section) {
            write!(page, "{meaning}\n\n").unwrap();
        }
        page.push_str("| setting | default | meaning |\n|---|---|---|\n");
        let (_, fields) = source.split_once(&format!("pub struct {name} {{\n")).unwrap();
        let mut meaning = Vec::new();
        for line in fields.lines().take_while(|line| *line != "}").map(str::trim) {
            if let Some(words) = line.strip_prefix("/// ") {
                meaning.push(words);
            } else if let Some((field, _)) =
                line.strip_prefix("pub ").and_then(|f| f.split_once(':'))
            {
                let meaning = std::mem::take(&mut meaning).join(" ");
                if SETTINGS.iter().any(|(section, ..)| *section == field) {
                    sections.insert(field, meaning);
                } else {
                    let default = defaults.remove(&(section, field));
                    let default =
                        default.map_or("unset".to_owned(), |default| format!("`{default}`"));
                    writeln!(page, "| `{field}` | {default} | {meaning} |").unwrap();
                }
            }
        }
    }
    assert!(defaults.is_empty(), "not on the page: {defaults:?}");
    check_generated("docs/reference/configuration.md", &page);
}
