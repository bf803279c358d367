//! Which batches of an import are done, in a file, so that a re-run continues.
//!
//! The first line names the import: cluster, account, contents of the file, mapping. Then one line
//! each time a batch is sent (`sent 7 1766000000`, with the second of the epoch), when it is acknowledged
//! (`done 7 89abcdef01234567`, with a digest of its anchors) and its anchors have their feature maps
//! (`maps 7`), and `complete` in the end.
//! A batch that was sent and not acknowledged may be stored or not. As long as nodes remember it, it is
//! sent again under its own name; later the import waits until the last try is surely over, looks what is
//! there, and goes row by row from then on (`rows 7`). So it does for a batch whose digest is another one:
//! the file was being written when it was read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};

/// What an import is: equal only if a re-run would store the same anchors in the same place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportIdentity {
    /// The cluster's id.
    pub(crate) cluster: String,
    /// The account's number.
    pub(crate) account: u32,
    /// SHA-256 of the file's contents and of the mapping, in hexadecimal digits.
    pub digest: String,
    /// Anchors in one batch.
    pub(crate) batch_rows: usize,
}

/// Ends the digest of an import whose rows are sorted. Earlier releases then take its progress file for
/// that of another import, and do not continue it in their order.
const SORTED: &str = "-sorted";

impl ImportIdentity {
    /// The same import, with its rows sorted or in the order of the file.
    pub(crate) fn with_order(&self, is_sorted: bool) -> Self {
        let ending = if is_sorted { SORTED } else { "" };
        Self { digest: format!("{}{ending}", self.digest.trim_end_matches(SORTED)), ..self.clone() }
    }

    fn is_sorted(&self) -> bool {
        self.digest.ends_with(SORTED)
    }
}

/// The first line of a progress file.
#[derive(Serialize, Deserialize)]
struct FirstLine {
    #[serde(flatten)]
    identity: ImportIdentity,
    /// The [`RULES`] of the release that wrote it.
    #[serde(default)]
    rules: u32,
}

/// Counts the changes to which rows of a file are good. Release c85054f has 0, 5c42b09 has 1,
/// 30087d7 has 2, and dc38d13 has 3.
const RULES: u32 = 4;
/// The last [`RULES`] under which the encoding of a file was guessed.
const GUESSING_RULES_MAX: u32 = 3;

/// Whether a release that guessed encodings has sent batches of this import, as `path` says.
pub(crate) fn was_begun_with_guess(path: &Path, identity: &ImportIdentity) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut lines = BufReader::new(file).lines().map_while(Result::ok);
    let first = lines.next().and_then(|line| serde_json::from_str::<FirstLine>(&line).ok());
    let is_it = |it: FirstLine| {
        it.rules <= GUESSING_RULES_MAX && it.identity.with_order(false) == *identity
    };
    first.is_some_and(is_it) && lines.next().is_some()
}

/// The progress file of one import.
#[derive(Debug)]
pub struct Ledger {
    path: PathBuf,
    file: File,
    /// Batches that may be stored: sent and not acknowledged. With the seconds of the first and last time.
    unsure: BTreeMap<u64, [u64; 2]>,
    /// Of these, those whose rows may have been sent one by one.
    by_row: BTreeSet<u64>,
    /// What earlier runs have stored, with its digest. This run's batches are only in the file, so that
    /// memory does not grow with them.
    done: BTreeMap<u64, u64>,
    mapped: BTreeSet<u64>,
    is_complete: bool,
    rules: u32,
    is_sorted: bool,
}

/// How a batch is to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// As one, under its own request id.
    Whole,
    /// Row by row, after a look at what is stored: an earlier run may have stored any of it, and nodes may
    /// have forgotten that.
    ByRow {
        /// How long the last try may still be on its way.
        wait: Duration,
    },
}

/// Up to this many seconds after it was sent first, a batch is sent again under its own request id: nodes
/// remember it for 15 minutes.
const SAME_ID_SECONDS_MAX: u64 = 600;
/// Seconds after which a node has given up whatever was sent: more than any deadline of an import.
const ON_ITS_WAY_SECONDS_MAX: u64 = 200;

impl Drop for Ledger {
    fn drop(&mut self) {
        // By name: a process that is being started holds a copy of the file, and closing would not do.
        drop(self.file.unlock());
    }
}

impl Ledger {
    /// Opens the progress file of an import, or begins one. An import that has sent something keeps its
    /// order, whichever `identity` has.
    ///
    /// # Errors
    /// If it cannot be read or written, or belongs to another import.
    pub fn open(path: &Path, identity: &ImportIdentity) -> anyhow::Result<Self> {
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(path)
            .with_context(|| format!("cannot open the progress file {}", path.display()))?;
        file.try_lock().with_context(|| {
            format!("another import is using the progress file {}", path.display())
        })?;
        let mut text = String::new();
        file.read_to_string(&mut text)
            .with_context(|| format!("cannot read the progress file {}", path.display()))?;
        let mut ledger = Self {
            path: path.to_owned(),
            file,
            unsure: BTreeMap::new(),
            by_row: BTreeSet::new(),
            done: BTreeMap::new(),
            mapped: BTreeSet::new(),
            is_complete: false,
            rules: RULES,
            is_sorted: identity.is_sorted(),
        };
        let Some((whole_lines, fragment)) = text.rsplit_once('\n') else {
            // Releases differ in what follows the identity.
            let is_start = |is_sorted: bool| {
                let start =
                    serde_json::to_string(&identity.with_order(is_sorted)).unwrap_or_default();
                let start = start.trim_end_matches('}');
                start.starts_with(&text) || text.starts_with(start)
            };
            if !is_start(false) && !is_start(true) {
                bail!("{} is no progress file of an import; name another one", path.display());
            }
            // New, or not even its first line was written whole: nothing was sent.
            ledger.begin(identity)?;
            return Ok(ledger);
        };
        let is_other = |found: ImportIdentity| found != *identity;
        if fragment.is_empty() && serde_json::from_str(whole_lines).is_ok_and(is_other) {
            // Another import, which has sent nothing.
            ledger.begin(identity)?;
            return Ok(ledger);
        }
        ledger.replay(whole_lines, identity)?;
        if !fragment.is_empty() {
            // Cut short by a crash, "done 12" may read "done 1": make it say nothing.
            ledger.append(" was cut short")?;
        }
        Ok(ledger)
    }

    /// The file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn begin(&mut self, identity: &ImportIdentity) -> anyhow::Result<()> {
        self.file.set_len(0).context("cannot clear the progress file")?;
        let first_line = FirstLine { identity: identity.clone(), rules: RULES };
        self.append(&serde_json::to_string(&first_line)?)
    }

    /// Ends an import that has stored nothing, as if it had never been.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn forget(&mut self) -> anyhow::Result<()> {
        self.file.set_len(0).context("cannot clear the progress file")
    }

    /// Whether this batch is stored, with these contents.
    pub(crate) fn is_done(&self, batch: u64, digest: u64) -> bool {
        self.done.get(&batch) == Some(&digest)
    }

    /// The last batch that an earlier run has stored.
    pub(crate) fn last_done(&self) -> Option<u64> {
        self.done.last_key_value().map(|(batch, _)| *batch)
    }

    /// Whether the import was begun by a release that took other rows for good.
    pub(crate) fn has_other_rules(&self) -> bool {
        self.rules != RULES
    }

    /// Whether its batches are of sorted rows.
    pub(crate) fn is_sorted(&self) -> bool {
        self.is_sorted
    }

    /// Whether this batch's anchors got their feature maps.
    pub(crate) fn is_mapped(&self, batch: u64) -> bool {
        self.mapped.contains(&batch)
    }

    /// Whether the whole import is stored.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether no earlier run has sent anything.
    pub(crate) fn is_new(&self) -> bool {
        self.done.is_empty() && self.unsure.is_empty()
    }

    /// Notes that a batch is about to be sent, and says how.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn note_sent(&mut self, batch: u64) -> anyhow::Result<How> {
        let now = UNIX_EPOCH.elapsed().map_or(u64::MAX, |since| since.as_secs());
        self.note_sent_at(batch, now)
    }

    fn note_sent_at(&mut self, batch: u64, now: u64) -> anyhow::Result<How> {
        if self.done.remove(&batch).is_some() {
            // With other contents. It was answered: nothing of it is on its way.
            self.mapped.remove(&batch);
            self.unsure.insert(batch, [0; 2]);
        }
        let [first, last] = self.unsure.get(&batch).copied().unwrap_or([now; 2]);
        // A clock that went back must not make an old run look fresh: then it counts as old.
        let is_fresh = now.checked_sub(first).is_some_and(|age| age <= SAME_ID_SECONDS_MAX);
        if is_fresh && !self.by_row.contains(&batch) {
            self.append(&format!("sent {batch} {now}"))?;
            self.sync()?;
            return Ok(How::Whole);
        }
        if self.by_row.insert(batch) {
            self.append(&format!("rows {batch}"))?;
            self.sync()?;
        }
        let age = now.saturating_sub(last);
        let wait = Duration::from_secs(ON_ITS_WAY_SECONDS_MAX.saturating_sub(age));
        Ok(How::ByRow { wait })
    }

    /// Notes that a batch with these contents is stored.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn note_done(&mut self, batch: u64, digest: u64) -> anyhow::Result<()> {
        self.unsure.remove(&batch);
        self.append(&format!("done {batch} {digest:016x}"))
    }

    /// Notes that a batch's anchors have their feature maps.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn note_mapped(&mut self, batch: u64) -> anyhow::Result<()> {
        self.append(&format!("maps {batch}"))
    }

    /// Notes that everything is stored.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn note_complete(&mut self) -> anyhow::Result<()> {
        self.is_complete = true;
        self.append("complete")
    }

    fn replay(&mut self, text: &str, identity: &ImportIdentity) -> anyhow::Result<()> {
        let mut lines = text.lines();
        let found: Option<FirstLine> =
            lines.next().and_then(|line| serde_json::from_str(line).ok());
        let is_same =
            |found: &FirstLine| found.identity.with_order(identity.is_sorted()) == *identity;
        let Some(found) = found.filter(is_same) else {
            bail!(
                "the progress file {} belongs to another import (another file, mapping, account or \
                 cluster). What that one has stored would be stored again: import what is new as a \
                 file of its own, or name another progress file with --progress-file",
                self.path.display()
            );
        };
        (self.rules, self.is_sorted) = (found.rules, found.identity.is_sorted());
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            let batch = words.get(1).and_then(|batch| batch.parse().ok());
            match (&words[..], batch) {
                (["sent", _, time, ..], Some(batch)) if !self.done.contains_key(&batch) => {
                    // One that was cut short counts as old.
                    let time = time.parse().unwrap_or(0);
                    let [_, last] = self.unsure.entry(batch).or_insert([time; 2]);
                    *last = time.max(*last);
                }
                (["rows", _], Some(batch)) => drop(self.by_row.insert(batch)),
                (["done", _, digest], Some(batch)) => {
                    let digest = u64::from_str_radix(digest, 16);
                    self.done.insert(batch, digest.unwrap_or_default());
                    self.unsure.remove(&batch);
                }
                (["maps", _], Some(batch)) => drop(self.mapped.insert(batch)),
                (["complete", ..], _) => self.is_complete = true,
                _ => {}
            }
        }
        Ok(())
    }

    /// What was sent must not be forgotten: a batch that has no line counts as never sent.
    fn sync(&self) -> anyhow::Result<()> {
        let synced = self.file.sync_data();
        synced.with_context(|| format!("cannot write the progress file {}", self.path.display()))
    }

    fn append(&mut self, line: &str) -> anyhow::Result<()> {
        self.file
            .write_all(format!("{line}\n").as_bytes())
            .with_context(|| format!("cannot write the progress file {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> ImportIdentity {
        ImportIdentity {
            cluster: "c".to_owned(),
            account: 7,
            digest: "d".to_owned(),
            batch_rows: 500,
        }
    }

    #[test]
    fn a_re_run_knows_what_is_done_and_what_is_unsure() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        for batch in 0..3 {
            ledger.note_sent(batch).unwrap();
        }
        ledger.note_done(1, 5).unwrap();
        drop(ledger);
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        assert!(ledger.is_done(1, 5));
        assert_eq!(ledger.unsure.keys().copied().collect::<Vec<_>>(), [0, 2]);
        assert!(!ledger.is_complete());
        ledger.note_complete().unwrap();
        drop(ledger);
        assert!(Ledger::open(&path, &identity()).unwrap().is_complete());
    }

    #[test]
    fn a_batch_goes_by_rows_once_nodes_may_have_forgotten_it_and_never_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let open = || Ledger::open(&path, &identity()).unwrap();
        let first = 1_000_000;
        let by_row = |seconds| How::ByRow { wait: Duration::from_secs(seconds) };
        assert_eq!(open().note_sent_at(7, first).unwrap(), How::Whole);
        // A run in between does not make it fresh again, and may still be heard of.
        assert_eq!(open().note_sent_at(7, first + 590).unwrap(), How::Whole);
        assert_eq!(open().note_sent_at(7, first + 601).unwrap(), by_row(189));
        assert_eq!(open().note_sent_at(7, first + 900).unwrap(), by_row(0));
        // Some rows may have other names by now, however soon this comes after it.
        assert_eq!(open().note_sent_at(7, first + 1).unwrap(), by_row(200));
        assert_eq!(open().note_sent_at(8, first).unwrap(), How::Whole);
        assert_eq!(open().note_sent_at(8, first - 1).unwrap(), by_row(200), "the clock went back");
    }

    #[test]
    fn a_line_that_was_cut_short_is_forgotten_and_spoils_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        ledger.append("sent 12 5").unwrap();
        drop(ledger);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"done 1").unwrap();
        drop(file);
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        assert!(ledger.unsure.contains_key(&12));
        assert!(!ledger.is_done(1, 5));
        ledger.note_done(12, 5).unwrap();
        drop(ledger);
        let ledger = Ledger::open(&path, &identity()).unwrap();
        assert!(ledger.is_done(12, 5) && !ledger.is_done(1, 5));
    }

    #[test]
    fn a_batch_that_was_stored_with_other_contents_is_looked_at_row_by_row() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        ledger.note_sent(3).unwrap();
        ledger.note_done(3, 5).unwrap();
        ledger.note_mapped(3).unwrap();
        drop(ledger);
        let mut ledger = Ledger::open(&path, &identity()).unwrap();
        assert!(ledger.is_done(3, 5) && !ledger.is_done(3, 6));
        assert_eq!(ledger.note_sent(3).unwrap(), How::ByRow { wait: Duration::ZERO });
        assert!(!ledger.is_mapped(3));
        ledger.note_done(3, 6).unwrap();
        drop(ledger);
        assert!(Ledger::open(&path, &identity()).unwrap().is_done(3, 6));
    }

    #[test]
    fn a_progress_file_of_release_c85054f_is_continued_and_known_as_such() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        assert!(!Ledger::open(&path, &identity()).unwrap().has_other_rules());
        assert!(!Ledger::open(&path, &identity()).unwrap().has_other_rules());
        let first_line = r#"{"cluster":"c","account":7,"digest":"d","batch_rows":500}"#;
        std::fs::write(&path, format!("{first_line}\nsent 4 9\ndone 4 0000000000000005\n"))
            .unwrap();
        let ledger = Ledger::open(&path, &identity()).unwrap();
        assert!(ledger.has_other_rules() && ledger.is_done(4, 5));
        assert_eq!(ledger.last_done(), Some(4));
    }

    #[test]
    fn a_file_that_is_no_progress_file_stays_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("places.geojson");
        std::fs::write(&path, "{\"type\": \"FeatureCollection\"}").unwrap();
        let error = Ledger::open(&path, &identity()).unwrap_err();
        assert!(error.to_string().contains("no progress file"), "{error}");
        assert!(std::fs::read_to_string(&path).unwrap().contains("FeatureCollection"));
    }

    #[test]
    fn another_import_is_not_continued_and_gives_way_if_it_sent_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let other = ImportIdentity { account: 8, ..identity() };
        drop(Ledger::open(&path, &other).unwrap());
        Ledger::open(&path, &identity()).unwrap().note_sent(0).unwrap();
        let error = Ledger::open(&path, &other).unwrap_err();
        assert!(error.to_string().contains("belongs to another import"), "{error}");
    }

    #[test]
    fn an_import_keeps_its_order_once_it_has_sent_something() {
        for is_sorted in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let open = |is_sorted| {
                Ledger::open(&directory.path().join("p"), &identity().with_order(is_sorted))
                    .unwrap()
            };
            assert_eq!(open(!is_sorted).is_sorted(), !is_sorted);
            open(is_sorted).note_sent(0).unwrap();
            assert_eq!(open(!is_sorted).is_sorted(), is_sorted);
        }
    }

    #[test]
    fn two_imports_do_not_share_a_progress_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p");
        let first = Ledger::open(&path, &identity()).unwrap();
        assert!(Ledger::open(&path, &identity()).is_err());
        // As a process has it that is being started.
        let _copy = first.file.try_clone().unwrap();
        drop(first);
        Ledger::open(&path, &identity()).unwrap();
    }
}
