//! Reads the good rows of a file in batches, in the order of the file or sorted.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use anchorhold_files::{Plan, Reader};
use anchorhold_proto::convert::AnchorDraft;
use anyhow::Context as _;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::context::exit::{Exit, Failure};
use crate::transfer::import::{BATCH_ROWS, Batch};
use crate::transfer::sort::{Row, Sorted};
use crate::transfer::source::Source;
use crate::transfer::validate::{Scan, scan_sorting};

/// Batches read ahead.
const READ_AHEAD: usize = 4;

/// Which rows are sent, and in which order.
#[derive(Clone, Default)]
pub(super) struct Order {
    /// The aliases of rows that are not sent.
    pub(super) left_out: Arc<BTreeSet<String>>,
    /// Whether the rows are sorted by their keys.
    pub(super) is_sorted: bool,
}

/// One pass over a file.
struct Pass {
    source: Arc<Source>,
    plan: Plan,
    /// What the first pass has found.
    digest: [u8; 32],
    sorted: Option<Arc<io::Result<Sorted>>>,
    order: Order,
}

/// Starts a thread that reads the batches. It ends early if nobody receives them, and fails if the file has
/// changed. Rows that the first pass has sorted are not read from the file again.
pub(super) fn read(
    source: &Arc<Source>,
    scanned: &Scan,
    order: Order,
) -> (mpsc::Receiver<Batch>, JoinHandle<anyhow::Result<()>>) {
    let (sender, batches) = mpsc::channel(READ_AHEAD);
    let (plan, digest) = (scanned.survey.plan.clone(), scanned.survey.digest);
    let pass =
        Pass { source: Arc::clone(source), plan, digest, sorted: scanned.sorted.clone(), order };
    (batches, tokio::task::spawn_blocking(move || pass.run(&sender)))
}

impl Pass {
    fn run(&self, batches: &mpsc::Sender<Batch>) -> anyhow::Result<()> {
        if self.order.is_sorted {
            self.run_sorted(batches)
        } else {
            self.run_in_file_order(batches)
        }
    }

    fn run_in_file_order(&self, batches: &mpsc::Sender<Batch>) -> anyhow::Result<()> {
        let source = &self.source;
        let input = (source.open)().map_err(|error| source.error(error.into()))?;
        let reader = Reader::new(input, &source.options, &self.plan);
        let mut reader = reader.map_err(|error| source.error(error))?;
        // Exactly the rows that the first pass has counted.
        let rows = reader.by_ref().filter_map(|row| {
            let (line, anchor) = match row {
                Ok(row) => (row.line, row.anchor.ok()?),
                Err(error) => return Some(Err(source.error(error))),
            };
            AnchorDraft::from_wire(anchor.clone()).is_ok().then_some(Ok((line, anchor)))
        });
        send(rows.filter(|row| self.is_sent(row)), batches)?;
        let next = "anchors of either state may be stored: compare them with an export";
        if batches.is_closed() { Ok(()) } else { self.check_digest(reader.digest(), next) }
    }

    fn run_sorted(&self, batches: &mpsc::Sender<Batch>) -> anyhow::Result<()> {
        let mut sorted = self.sorted.clone();
        // The first pass cannot know that an update creates anchors, or that a resumed import is sorted.
        if sorted.is_none() {
            let again = scan_sorting(&self.source, true)?;
            self.check_digest(again.survey.digest, "this run has stored nothing: run it again")?;
            sorted = again.sorted;
        }
        let sorted = sorted.as_deref().context("the rows were not sorted")?;
        let rows = sorted.as_ref().map_err(cannot_sort)?.rows();
        let rows = rows.map_err(|error| cannot_sort(&error))?;
        let rows = rows.map(|row| row.map_err(|error| cannot_sort(&error)));
        send(rows.filter(|row| self.is_sent(row)), batches)
    }

    fn is_sent(&self, row: &anyhow::Result<Row>) -> bool {
        !row.as_ref().is_ok_and(|(_, anchor)| self.order.left_out.contains(&anchor.alias))
    }

    fn check_digest(&self, digest: [u8; 32], next: &str) -> anyhow::Result<()> {
        if digest == self.digest {
            return Ok(());
        }
        let problem = format!("{} has changed while it was read", self.source.name);
        Err(Failure::new(Exit::Conflict, problem, next).into())
    }
}

fn send(
    mut rows: impl Iterator<Item = anyhow::Result<Row>>,
    batches: &mpsc::Sender<Batch>,
) -> anyhow::Result<()> {
    for number in 0.. {
        let (lines, anchors): (Vec<_>, _) =
            rows.by_ref().take(BATCH_ROWS).collect::<anyhow::Result<_>>()?;
        let is_last = lines.len() < BATCH_ROWS;
        // Nobody listens only after an error, which is reported there.
        if lines.is_empty()
            || batches.blocking_send(Batch { number, anchors, lines }).is_err()
            || is_last
        {
            break;
        }
    }
    Ok(())
}

fn cannot_sort(error: &io::Error) -> anyhow::Error {
    let problem = format!("cannot sort the rows in {}: {error}", std::env::temp_dir().display());
    let next = "name a directory with more room in TMPDIR, or begin the import with --no-sort";
    Failure::new(Exit::Failed, problem, next).into()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use anchorhold_files::Options;

    use super::*;
    use crate::transfer::validate::scan;

    /// The number, the first line and the size of each batch, and the lines of all rows.
    async fn batches_of(text: String, order: Order) -> (Vec<(u64, u64, usize)>, Vec<u64>) {
        let source = Source::of_bytes("t.csv", text.leak().as_bytes(), Options::default());
        let scanned = scan(&source).unwrap();
        let (mut batches, reader) = read(&Arc::new(source), &scanned, order);
        let (mut seen, mut lines) = (Vec::new(), Vec::new());
        while let Some(batch) = batches.recv().await {
            seen.push((batch.number, batch.lines[0], batch.lines.len()));
            lines.extend(batch.lines);
        }
        reader.await.unwrap().unwrap();
        (seen, lines)
    }

    #[tokio::test]
    async fn batches_hold_the_good_rows_in_order_with_their_lines() {
        let rows = (0..1_201).map(|row| if row == 3 { "bad,2\n" } else { "1,2\n" });
        let text = format!("lat,lon\n{}", rows.collect::<String>());
        let (seen, _) = batches_of(text, Order::default()).await;
        assert_eq!(seen, [(0, 2, 500), (1, 503, 500), (2, 1_003, 200)]);
    }

    #[tokio::test]
    async fn sorted_rows_of_one_place_are_together_and_keep_their_lines() {
        let text = format!("lat,lon\n{}", "1,100\n1,2\nbad,2\n".repeat(400));
        let order = Order { is_sorted: true, ..Order::default() };
        let (_, lines) = batches_of(text, order).await;
        let place = |first: u64| (0..400).map(move |row| first + 3 * row);
        assert!(lines.into_iter().eq(place(3).chain(place(2))));
    }

    #[tokio::test]
    async fn a_sorted_import_reads_its_file_once() {
        static READS: AtomicUsize = AtomicUsize::new(0);
        let open = || {
            READS.fetch_add(1, Ordering::Relaxed);
            let input = io::Cursor::new("lat,lon\n1,100\nbad,2\n1,2\n");
            Ok(Box::new(input) as Box<dyn anchorhold_files::Input>)
        };
        let source =
            Source { open: Box::new(open), ..Source::of_bytes("t.csv", b"", Options::default()) };
        let scanned = scan_sorting(&source, true).unwrap();
        let order = Order { is_sorted: true, ..Order::default() };
        let (mut batches, reader) = read(&Arc::new(source), &scanned, order);
        assert_eq!(batches.recv().await.unwrap().lines, [4, 2]);
        reader.await.unwrap().unwrap();
        assert_eq!(READS.load(Ordering::Relaxed), 1);
    }
}
