//! `demo --once`: kills a zone under load and proves that nothing was lost.
//!
//! Writers create anchors all the time, each its next one when the last one is acknowledged. A zone
//! is killed with SIGKILL, the one that leads most shards, and some feature maps are stored. Then
//! everything that was acknowledged or loaded is read back, LINEARIZABLE, while the zone is still down.

mod maps;
pub(super) mod region;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use anchorhold_client::ClientError;
use anchorhold_model::Pose;
use anchorhold_proto::convert;

use super::*;

/// What was seen.
pub(super) struct Proof {
    zone: String,
    nodes_killed: usize,
    /// Loaded anchors that were there when the writers began, less those that have expired since.
    loaded: usize,
    /// Of these, not read back.
    lost_loaded: Vec<String>,
    /// Writes acknowledged by time.
    before: usize,
    after: usize,
    /// Acknowledged and not read back.
    lost: Vec<String>,
    /// Writes that failed in the end.
    failed: Vec<String>,
    /// Longest time between two acknowledged writes, of all writers together and of any one.
    gap_max: Duration,
    writer_gap_max: Duration,
    /// From the start of the zone to a whole cluster.
    caught_up: Duration,
    maps: maps::Maps,
}

/// Writers at work.
const WRITERS: usize = 8;
/// How long they write before the zone is killed.
const BEFORE: Duration = Duration::from_secs(2);
/// How long they go on with the zone down.
const AFTER: Duration = Duration::from_secs(8);
/// Between two writes of one writer: steady, not a benchmark.
const PAUSE: Duration = Duration::from_millis(2);
/// The tag of what they write.
const TAG: &str = "anchorhold-proof";
/// Ids read back at once.
const READ_BATCH: usize = 500;

/// Anchors by id, with the second since 1970 at which each expires, if it ever does.
type Loaded = BTreeMap<String, Option<i64>>;

/// What one writer saw.
#[derive(Default)]
struct Written {
    /// Ids of acknowledged anchors and when.
    acknowledged: Vec<(String, Instant)>,
    failed: Vec<String>,
}

/// Runs the proof. The cluster is whole again afterwards.
///
/// # Errors
/// If the cluster cannot be controlled or asked, or does not become whole again.
pub(super) async fn run(demo: &mut Demo) -> anyhow::Result<Proof> {
    let zone = leading_zone(&demo.admin).await?;
    let nodes_killed = demo.cluster.zone_nodes(&zone)?.len();
    let nodes = demo.cluster.state()?.nodes.len();
    let load = Load::start(demo).await?;
    sleep(BEFORE).await;
    tell(&format!("killing zone {zone} ({nodes_killed} of {nodes} nodes) with SIGKILL"));
    let killed = Instant::now();
    demo.cluster.kill_zone(&zone)?;
    let (maps, ()) =
        tokio::join!(maps::run(&demo.client, &demo.scanned.sample, AFTER), sleep(AFTER));
    let maps = maps?;
    let seen = load.read_back(&demo.client, &format!("zone {zone}")).await?;
    tell(&format!("starting zone {zone} again"));
    let started = Instant::now();
    demo.cluster.start_zone(&zone).await?;
    wait_until_whole(&demo.admin, nodes).await?;
    let caught_up = started.elapsed();
    let before = seen.acknowledged().filter(|(_, time)| *time <= killed).count();
    Ok(Proof {
        zone,
        nodes_killed,
        before,
        after: seen.acknowledged().count() - before,
        failed: seen.failed().chain(&maps.failed).cloned().collect(),
        writer_gap_max: seen.writer_gap_max(),
        gap_max: gap_max(seen.acknowledged().map(|(_, time)| *time).collect()),
        caught_up,
        loaded: seen.loaded,
        lost_loaded: seen.lost_loaded,
        lost: seen.lost,
        maps,
    })
}

/// Writers at work, and the anchors that were there before them.
struct Load {
    loaded: Loaded,
    writers: Vec<tokio::task::JoinHandle<Written>>,
    is_over: Arc<AtomicBool>,
}

/// What the writers were told, and what of it is there.
struct Seen {
    written: Vec<Written>,
    /// As in [`Proof`].
    loaded: usize,
    lost_loaded: Vec<String>,
    lost: Vec<String>,
}

impl Load {
    async fn start(demo: &Demo) -> anyhow::Result<Self> {
        let loaded = list_loaded(&demo.client).await?;
        if let Some(missing) = missing_at_first(&loaded, demo.stored) {
            bail!(
                "{missing} of {} loaded anchors are gone before any node was killed",
                demo.stored
            );
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let places: Arc<[Pose]> = demo.scanned.sample.clone().into();
        let writers = (0..WRITERS).map(|writer| {
            let (client, places, is_over) = (demo.client.clone(), places.clone(), is_over.clone());
            tokio::spawn(write(client, writer, places, is_over))
        });
        let writers = writers.collect();
        tell(&format!("{WRITERS} writers are at work"));
        Ok(Self { loaded, writers, is_over })
    }

    /// Stops the writers and reads everything back. `down` names what was killed.
    async fn read_back(mut self, client: &Client, down: &str) -> anyhow::Result<Seen> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut written = Vec::with_capacity(WRITERS);
        for writer in self.writers {
            written.push(writer.await?);
        }
        tell(&format!("reading every acknowledged anchor back, {down} still down"));
        let ids: Vec<String> = written.iter().flat_map(Written::ids).collect();
        let lost = missing(client, &ids).await?;
        let ids: Vec<String> = self.loaded.keys().cloned().collect();
        let gone = missing(client, &ids).await?;
        let lost_loaded = lost_of(&mut self.loaded, gone, UNIX_EPOCH.elapsed()?);
        Ok(Seen { written, loaded: self.loaded.len(), lost_loaded, lost })
    }
}

impl Seen {
    fn acknowledged(&self) -> impl Iterator<Item = &(String, Instant)> {
        self.written.iter().flat_map(|written| &written.acknowledged)
    }

    fn failed(&self) -> impl Iterator<Item = &String> {
        self.written.iter().flat_map(|written| &written.failed)
    }

    /// The longest time between two acknowledged writes of one writer.
    fn writer_gap_max(&self) -> Duration {
        let times = |it: &Written| it.acknowledged.iter().map(|(_, time)| *time).collect();
        self.written.iter().map(times).map(gap_max).max().unwrap_or_default()
    }
}

/// The zone that leads most shards; the first by name among equals.
async fn leading_zone(admin: &AdminClient) -> anyhow::Result<String> {
    let zones = admin.list_zones(admin_v1::ListZonesRequest {}).await?.zones;
    let first =
        zones.into_iter().min_by(|a, b| b.leaders.cmp(&a.leaders).then(a.zone.cmp(&b.zone)));
    Ok(first.context("the cluster lists no zone")?.zone)
}

async fn write(
    client: Client,
    writer: usize,
    places: Arc<[Pose]>,
    is_over: Arc<AtomicBool>,
) -> Written {
    let mut written = Written::default();
    let mut number = writer;
    while !is_over.load(Ordering::Relaxed) {
        // Strides over all places, and so over all shards.
        let place = places.get(number.wrapping_mul(7_919) % places.len().max(1));
        let anchor = v1::Anchor {
            pose: place.map(convert::pose_to_wire),
            tags: vec![TAG.to_owned()],
            properties: [("number".to_owned(), number.to_string())].into(),
            ..v1::Anchor::default()
        };
        number += WRITERS;
        let request = v1::CreateAnchorRequest { anchor: Some(anchor), ..Default::default() };
        match client.create_anchor(request).await {
            Ok(reply) => {
                let id = reply.anchor.unwrap_or_default().id;
                written.acknowledged.push((id, Instant::now()));
            }
            Err(error) => written.failed.push(error.to_string()),
        }
        sleep(PAUSE).await;
    }
    written
}

impl Written {
    fn ids(&self) -> impl Iterator<Item = String> + '_ {
        self.acknowledged.iter().map(|(id, _)| id.clone())
    }
}

/// Which of these ids a LINEARIZABLE read does not find.
async fn missing(client: &Client, ids: &[String]) -> anyhow::Result<Vec<String>> {
    let mut missing = Vec::new();
    for batch in ids.chunks(READ_BATCH) {
        let read = Some(anchorhold_commands::anchor::query::ReadLevel::Linearizable.to_wire());
        let mut left: Vec<String> = batch.to_vec();
        let deadline = Instant::now() + CALL_DEADLINE;
        while !left.is_empty() {
            let request = v1::BatchGetAnchorsRequest { ids: left.clone(), read: read.clone() };
            let reply = client.batch_get_anchors(request).await?;
            left.clear();
            for result in reply.results {
                match result.result {
                    Some(v1::batch_get_anchors_result::Result::Anchor(anchor))
                        if anchor.id == result.id => {}
                    Some(v1::batch_get_anchors_result::Result::Error(error))
                        if ClientError::from(&error).reason() != Some(Reason::AnchorNotFound) =>
                    {
                        // Its shard did not answer: that says nothing about the anchor.
                        if deadline < Instant::now() {
                            return Err(ClientError::from(&error).into());
                        }
                        left.push(result.id);
                    }
                    Some(_) | None => missing.push(result.id),
                }
            }
        }
    }
    Ok(missing)
}

/// The anchors that are there and that no earlier proof has written.
async fn list_loaded(client: &Client) -> anyhow::Result<Loaded> {
    let request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    let (mut pages, mut loaded) = (client.list_all(request), Loaded::new());
    while !pages.is_at_end() {
        let page = pages.next_page().await?.into_iter();
        let page = page.filter(|anchor| !anchor.tags.iter().any(|tag| tag == TAG));
        loaded.extend(page.map(|anchor| (anchor.id, anchor.expire_time.map(|at| at.seconds))));
    }
    Ok(loaded)
}

/// How many of the `stored` anchors are not listed, if any are missing. Where some expire that cannot be
/// said, unless none is left.
fn missing_at_first(loaded: &Loaded, stored: usize) -> Option<usize> {
    let may_expire = loaded.values().any(Option::is_some);
    let missing = stored.saturating_sub(loaded.len());
    (0 < missing && !may_expire).then_some(missing)
}

/// Those of the loaded anchors that are gone which are lost. The others have expired by `now`, the
/// time since 1970, and do not count as loaded any more.
fn lost_of(loaded: &mut Loaded, mut gone: Vec<String>, now: Duration) -> Vec<String> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    gone.retain(|id| {
        let has_expired = loaded.get(id).copied().flatten().is_some_and(|at| at <= now);
        if has_expired {
            loaded.remove(id);
        }
        !has_expired
    });
    gone
}

/// The longest time between two neighbours.
fn gap_max(mut times: Vec<Instant>) -> Duration {
    times.sort_unstable();
    let gaps = times.iter().zip(times.iter().skip(1)).map(|(before, after)| *after - *before);
    gaps.max().unwrap_or_default()
}

impl Proof {
    /// What was seen, for people.
    pub(super) fn text(&self) -> String {
        let milliseconds = |duration: Duration| format!("{} ms", thousands(millis(duration)));
        let acknowledged = (self.before + self.after) as u64;
        let loaded = (self.loaded - self.lost_loaded.len()) as u64;
        let facts = [
            ("zone killed", self.killed()),
            (
                "writes acknowledged",
                format!(
                    "{} ({} before, {} with the zone down)",
                    thousands(acknowledged),
                    thousands(self.before as u64),
                    thousands(self.after as u64)
                ),
            ),
            (
                "read back",
                format!(
                    "{} of them and {} of {} loaded anchors, LINEARIZABLE",
                    thousands(acknowledged - self.lost.len() as u64),
                    thousands(loaded),
                    thousands(self.loaded as u64)
                ),
            ),
            (
                "feature maps",
                format!(
                    "{} of 500 kB stored with the zone down, {} read back whole",
                    self.maps.acknowledged,
                    self.maps.acknowledged - self.maps.lost.len()
                ),
            ),
            ("lost", thousands(self.lost_count())),
            ("failed writes", thousands(self.failed.len() as u64)),
            (
                "largest gap",
                format!(
                    "{} between acknowledged writes, {} of one writer",
                    milliseconds(self.gap_max),
                    milliseconds(self.writer_gap_max)
                ),
            ),
            ("zone caught up", format!("{} after its start", milliseconds(self.caught_up))),
        ];
        let lost = self.lost.iter().chain(&self.lost_loaded).chain(&self.maps.lost).take(10);
        let mut lines = vec![output::facts(&facts)];
        lines.extend(lost.map(|id| format!("lost anchor {id}")));
        lines.extend(self.failed.iter().take(3).map(|error| format!("failed write {error}")));
        lines.join("\n")
    }

    /// What was seen, for programs.
    pub(super) fn figures(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("lost", self.lost_count()),
            ("acknowledged", (self.before + self.after) as u64),
            ("loaded", (self.loaded - self.lost_loaded.len()) as u64),
            ("largest_gap_ms", millis(self.gap_max)),
            ("writer_gap_ms", millis(self.writer_gap_max)),
            ("failed", self.failed.len() as u64),
            ("caught_up_ms", millis(self.caught_up)),
            ("maps", self.maps.acknowledged as u64),
        ]
    }

    fn killed(&self) -> String {
        let nodes = if self.nodes_killed == 1 { "node" } else { "nodes" };
        format!("{} (SIGKILL to {} {nodes})", self.zone, self.nodes_killed)
    }

    /// Whether the promise held.
    ///
    /// # Errors
    /// What was lost, or that too little was tried.
    pub(super) fn verdict(&self) -> anyhow::Result<()> {
        if self.lost_count() != 0 {
            bail!("lost {}", counted(self.lost_count(), "acknowledged anchor"));
        }
        if self.after == 0 {
            bail!("no write was acknowledged while zone {} was down", self.zone);
        }
        Ok(())
    }

    fn lost_count(&self) -> u64 {
        (self.lost.len() + self.lost_loaded.len() + self.maps.lost.len()) as u64
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proof() -> Proof {
        Proof {
            zone: "b".to_owned(),
            nodes_killed: 1,
            loaded: 10,
            lost_loaded: Vec::new(),
            before: 5,
            after: 5,
            lost: Vec::new(),
            failed: Vec::new(),
            gap_max: Duration::ZERO,
            writer_gap_max: Duration::ZERO,
            caught_up: Duration::ZERO,
            maps: maps::Maps::default(),
        }
    }

    #[test]
    fn a_lost_write_or_a_lost_loaded_anchor_fails_the_proof() {
        assert!(proof().verdict().is_ok());
        let lost = Proof { lost: vec!["x".to_owned()], ..proof() };
        assert_eq!(lost.verdict().unwrap_err().to_string(), "lost 1 acknowledged anchor");
        assert!(Proof { lost_loaded: vec!["x".to_owned()], ..proof() }.verdict().is_err());
        let maps = maps::Maps { acknowledged: 1, lost: vec!["x".to_owned()], failed: Vec::new() };
        assert!(Proof { maps, ..proof() }.verdict().is_err());
    }

    #[test]
    fn of_the_loaded_anchors_that_are_gone_those_are_lost_that_have_not_expired() {
        let anchors =
            [("expired", Some(9)), ("forever", None), ("late", Some(11)), ("there", None)];
        let mut loaded: Loaded = anchors.map(|(id, at)| (id.to_owned(), at)).into();
        let gone = ["expired", "forever", "late"].map(str::to_owned).to_vec();
        let lost = lost_of(&mut loaded, gone, Duration::from_millis(10_500));
        assert_eq!(lost, ["forever", "late"]);
        assert_eq!(loaded.len(), 3);
    }

    #[test]
    fn killed_nodes_are_counted() {
        assert_eq!(proof().killed(), "b (SIGKILL to 1 node)");
        assert_eq!(Proof { nodes_killed: 2, ..proof() }.killed(), "b (SIGKILL to 2 nodes)");
    }

    #[test]
    fn a_proof_without_writes_under_the_failure_proves_nothing() {
        assert!(Proof { after: 0, ..proof() }.verdict().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_largest_gap_lies_between_neighbours_in_time() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(gap_max(vec![at(50), at(0), at(10)]), Duration::from_millis(40));
        assert_eq!(gap_max(vec![at(50)]), Duration::ZERO);
    }
}
