//! What the nodes counted: from `/metrics`, and their processor time where they run here.

use std::time::Duration;

use anchorhold_cluster::{HttpPort, ProcessIdentity};
use anyhow::Context as _;

/// Sums over all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeCounters {
    /// Log entries appended.
    pub(crate) log_entries: u64,
    /// Fsyncs of the shared logs.
    pub(crate) fsyncs: u64,
    /// Processor time of each process; empty unless all are known.
    cpu: Vec<Duration>,
}

/// Reads the counters of all nodes.
///
/// # Errors
/// If one of them does not answer.
pub(crate) async fn read(
    ports: &[HttpPort],
    processes: &[ProcessIdentity],
) -> anyhow::Result<NodeCounters> {
    let mut sum = NodeCounters { cpu: cpu(processes), ..NodeCounters::default() };
    for port in ports {
        let problem = || format!("cannot read {}/metrics", port.url());
        let metrics = port.metrics().await.with_context(problem)?;
        sum.log_entries += metrics.sum("anchorhold_log_entries_total").unwrap_or_default();
        sum.fsyncs += metrics.sum("anchorhold_log_fsyncs_total").unwrap_or_default();
    }
    Ok(sum)
}

/// The replicas of all nodes that are not quiesced; `None` without a port.
///
/// # Errors
/// If a node does not answer.
pub(crate) async fn replicas_awake(ports: &[HttpPort]) -> anyhow::Result<Option<u64>> {
    let mut sum = None;
    for port in ports {
        let problem = || format!("cannot read {}/metrics", port.url());
        let metrics = port.metrics().await.with_context(problem)?;
        let [all, quiesced] = ["anchorhold_raft_replicas", "anchorhold_raft_replicas_quiesced"]
            .map(|name| metrics.sum(name).unwrap_or_default());
        *sum.get_or_insert(0) += all.saturating_sub(quiesced);
    }
    Ok(sum)
}

impl NodeCounters {
    /// What was counted since an earlier reading.
    pub(crate) fn since(self, earlier: Self) -> Self {
        let cpu = self.cpu.iter().zip(earlier.cpu).map(|(now, then)| now.saturating_sub(then));
        Self {
            log_entries: self.log_entries.saturating_sub(earlier.log_entries),
            fsyncs: self.fsyncs.saturating_sub(earlier.fsyncs),
            cpu: cpu.collect(),
        }
    }

    /// Processor time of all nodes together, if it is known.
    pub(crate) fn cpu(&self) -> Option<Duration> {
        self.cpu.iter().copied().reduce(Duration::saturating_add)
    }

    /// Processor time of the busiest node, if it is known.
    pub(crate) fn cpu_max(&self) -> Option<Duration> {
        self.cpu.iter().copied().max()
    }
}

/// Processor time of each process; empty if one is unknown.
fn cpu(processes: &[ProcessIdentity]) -> Vec<Duration> {
    processes.iter().map(ProcessIdentity::cpu_time).collect::<Option<_>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_of_two_readings_is_what_happened_between() {
        let reading = |fsyncs, seconds| NodeCounters {
            log_entries: 2 * fsyncs,
            fsyncs,
            cpu: vec![Duration::from_secs(seconds)],
        };
        assert_eq!(reading(7, 9).since(reading(3, 4)), reading(4, 5));
        let restarted = reading(1, 1).since(reading(3, 4));
        assert_eq!((restarted.fsyncs, restarted.cpu()), (0, Some(Duration::ZERO)));
    }

    #[test]
    fn the_busiest_node_is_the_one_that_worked_most_between_two_readings() {
        let reading = |seconds: [u64; 3]| NodeCounters {
            cpu: seconds.map(Duration::from_secs).into(),
            ..NodeCounters::default()
        };
        let between = reading([91, 7, 4]).since(reading([90, 2, 2]));
        let seconds = [between.cpu(), between.cpu_max()].map(|cpu| cpu.unwrap().as_secs());
        assert_eq!(seconds, [8, 5]);
        let unknown = reading([1; 3]).since(NodeCounters::default());
        assert_eq!([unknown.cpu(), unknown.cpu_max()], [None; 2]);
    }
}
