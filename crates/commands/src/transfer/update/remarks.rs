//! Warns of names in a file that are nearly those of the stored anchors, as after a spreadsheet has
//! changed them.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::{Client, v1};
use anchorhold_files::{counted, in_quotes};
use anchorhold_model::Alias;
use anchorhold_proto::convert::alias_ref;

use super::{Row, get};

/// New aliases whose other spellings are looked up, at most. Each costs up to 40 reads.
const ALIASES_MAX: usize = 1_000;
/// Digits that a number in an alias is padded to, at most.
const DIGITS_MAX: usize = 18;
/// Warnings of each kind, at most.
const SHOWN_MAX: usize = 20;

/// What the user should know before an update.
#[derive(Default)]
pub(in crate::transfer) struct Remarks {
    /// The first line of each pair of a column and a stored property.
    names: BTreeMap<(String, String), u64>,
    aliases_tried: usize,
    /// The first of the warnings about aliases, and how many more there are.
    aliases: Vec<String>,
    more_aliases: u64,
}

impl Remarks {
    /// `merged` is the row's anchor with the row's changes.
    pub(super) fn compare_names(&mut self, row: &Row, stored: &v1::Anchor, merged: &v1::Anchor) {
        if self.names.len() < SHOWN_MAX {
            for pair in row.coverage.similar_names(&row.anchor, stored, merged) {
                self.names.entry(pair).or_insert(row.line);
            }
        }
    }

    /// Notes that a row with a new alias was exported from an anchor that exists.
    pub(super) fn note_original(&mut self, row: &Row, original: &v1::Anchor) {
        self.note_alias(
            row,
            &format!("the anchor with the row's id has {}", in_quotes(&original.alias)),
        );
    }

    /// Looks for anchors that have the new aliases of these rows in another spelling.
    pub(super) async fn look_for_aliases(
        &mut self,
        client: &Client,
        rows: &[&Row],
    ) -> anyhow::Result<()> {
        let rows = &rows[..rows.len().min(ALIASES_MAX - self.aliases_tried)];
        self.aliases_tried += rows.len();
        let others = rows.iter().flat_map(|row| {
            spellings(&row.anchor.alias).into_iter().map(move |alias| (row, alias_ref(&alias)))
        });
        let (rows, ids): (Vec<&&Row>, Vec<String>) = others.unzip();
        for (row, found) in rows.into_iter().zip(get(client, ids).await?) {
            found.inspect(|it| {
                self.note_alias(row, &format!("an anchor has {}", in_quotes(&it.alias)))
            });
        }
        Ok(())
    }

    fn note_alias(&mut self, row: &Row, other: &str) {
        if self.aliases.len() == SHOWN_MAX {
            self.more_aliases += 1;
            return;
        }
        self.aliases.push(format!(
            "the alias {} on line {} is new, but {other}; if that one is meant, spell it so",
            in_quotes(&row.anchor.alias),
            row.line
        ));
    }

    /// One sentence each.
    pub(in crate::transfer) fn notices(&self) -> Vec<String> {
        let names = self.names.iter().map(|((own, stored), line)| {
            let (own, stored) = (in_quotes(own), in_quotes(stored));
            format!(
                "{own} is another property than the stored {stored}, which keeps its value (the \
                 first on line {line}); if that one is meant, rename the column"
            )
        });
        let more = (self.more_aliases != 0).then(|| {
            format!(
                "other new aliases are like stored ones too: {}",
                counted(self.more_aliases, "row")
            )
        });
        names.chain(self.aliases.iter().cloned()).chain(more).collect()
    }
}

/// What an alias may have been before a program changed it: with other leading zeros in its first or its
/// last number, in one case, or without the `.0` of a float.
fn spellings(alias: &str) -> BTreeSet<String> {
    let whole = alias.strip_suffix(".0").unwrap_or(alias);
    let mut spellings =
        BTreeSet::from([whole.to_owned(), alias.to_uppercase(), alias.to_lowercase()]);
    let is_digit = |character: char| character.is_ascii_digit();
    let first = whole.find(is_digit);
    let last = whole.rfind(is_digit).map(|at| whole[..at].trim_end_matches(is_digit).len());
    for (before, rest) in first.into_iter().chain(last).map(|start| whole.split_at(start)) {
        let after = rest.trim_start_matches(is_digit);
        let number = rest[..rest.len() - after.len()].trim_start_matches('0');
        let widths = number.len().max(1)..=DIGITS_MAX.max(number.len());
        spellings.extend(widths.map(|width| format!("{before}{number:0>width$}{after}")));
    }
    spellings.retain(|other| other != alias && other.parse::<Alias>().is_ok());
    spellings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_is_looked_for_with_other_zeros_and_in_another_case() {
        for (new, stored) in [
            ("735", "000735"),
            ("00735", "735"),
            ("0", "000"),
            ("735.0", "0735"),
            ("Tür-9", "Tür-009"),
            ("4/12b", "04/12b"),
            ("4/12b", "4/012b"),
            ("gate-c", "GATE-C"),
        ] {
            assert!(spellings(new).contains(stored), "{new}: {:?}", spellings(new));
            assert!(!spellings(new).contains(new));
        }
        assert!(!spellings("730").contains("73") && !spellings("703").contains("73"));
    }
}
