//! Reads the good rows of a file in batches, in the order of the file or sorted.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use anchorhold_files::{Plan, Reader};
use anchorhold_model::{AccountNumber, AnchorId, Pose, RequestId};
use anchorhold_proto::convert::AnchorDraft;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::context::exit::{Exit, Failure};
use crate::context::progress::Progress;
use crate::transfer::import::{BATCH_ROWS, Batch};
use crate::transfer::sort::{Row, Sorter};
use crate::transfer::source::Source;
use crate::transfer::validate::Scan;

/// Batches read ahead.
const READ_AHEAD: usize = 4;
/// Sorted rows that are counted at once.
const PROGRESS_ROWS: u64 = 1_000;

/// Which rows are sent, and in which order.
#[derive(Clone, Default)]
pub(super) struct Order {
    /// The aliases of rows that are not sent.
    pub(super) left_out: Arc<BTreeSet<String>>,
    /// Set if the rows are sorted by their keys in this account.
    pub(super) sorted_for: Option<AccountNumber>,
}

/// One pass over a file.
struct Pass {
    source: Arc<Source>,
    plan: Plan,
    /// What the first pass has found.
    digest: [u8; 32],
    rows: u64,
    order: Order,
}

/// Starts a thread that reads the batches. It ends early if nobody receives them, and fails if the file has
/// changed. Sorted batches begin only when the whole file has been read.
pub(super) fn read(
    source: &Arc<Source>,
    scanned: &Scan,
    order: Order,
) -> (mpsc::Receiver<Batch>, JoinHandle<anyhow::Result<()>>) {
    let (sender, batches) = mpsc::channel(READ_AHEAD);
    let (plan, digest) = (scanned.survey.plan.clone(), scanned.survey.digest);
    let pass = Pass { source: Arc::clone(source), plan, digest, rows: scanned.rows, order };
    (batches, tokio::task::spawn_blocking(move || pass.run(&sender)))
}

impl Pass {
    fn run(&self, batches: &mpsc::Sender<Batch>) -> anyhow::Result<()> {
        let source = &self.source;
        let input = (source.open)().map_err(|error| source.error(error.into()))?;
        let reader = Reader::new(input, &source.options, &self.plan);
        let mut reader = reader.map_err(|error| source.error(error))?;
        let Some(account) = self.order.sorted_for else {
            send(self.good_rows(&mut reader).map(|row| Ok(row?.1)), batches)?;
            let next = "anchors of either state may be stored: compare them with an export";
            return if batches.is_closed() { Ok(()) } else { self.check_digest(&reader, next) };
        };
        let (mut sorter, mut progress) = (Sorter::new(), Progress::new("rows sorted", self.rows));
        for (row, count) in self.good_rows(&mut reader).zip(1_u64..) {
            let (pose, row) = row?;
            let key = AnchorId::derive(account, &pose, RequestId(0), 0, 0).key();
            sorter.add(key, &row).map_err(|error| cannot_sort(&error))?;
            if count.is_multiple_of(PROGRESS_ROWS) {
                progress.add(PROGRESS_ROWS);
            }
        }
        self.check_digest(&reader, "this run has stored nothing: run it again")?;
        let sorted = sorter.finish();
        drop(progress);
        let rows = sorted.rows().map_err(|error| cannot_sort(&error))?;
        send(rows.map(|row| row.map_err(|error| cannot_sort(&error))), batches)
    }

    /// Exactly the rows that the first pass has counted, but for those of an update that are not sent.
    fn good_rows(
        &self,
        reader: &mut Reader<'_>,
    ) -> impl Iterator<Item = anyhow::Result<(Pose, Row)>> {
        reader.filter_map(|row| {
            let (line, anchor) = match row {
                Ok(row) => (row.line, row.anchor.ok()?),
                Err(error) => return Some(Err(self.source.error(error))),
            };
            let pose = AnchorDraft::from_wire(anchor.clone()).ok()?.pose;
            (!self.order.left_out.contains(&anchor.alias)).then_some(Ok((pose, (line, anchor))))
        })
    }

    fn check_digest(&self, reader: &Reader<'_>, next: &str) -> anyhow::Result<()> {
        if reader.digest() == self.digest {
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
        let order = Order { sorted_for: Some(AccountNumber(1)), ..Order::default() };
        let (_, lines) = batches_of(text, order).await;
        let place = |first: u64| (0..400).map(move |row| first + 3 * row);
        assert!(lines.into_iter().eq(place(3).chain(place(2))));
    }
}
