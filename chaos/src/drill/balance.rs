//! Decides whether a cluster's leaders are spread.
//!
//! They are if every node leads its share of the shards. Regions, preferred zones and busy shards make
//! unequal counts right, so they also are if the scheduler has no leader left to move.

use anchorhold_client::admin_v1;
use anchorhold_model::NodeId;

use super::observer::Status;

/// Polls in a row in which the scheduler must be idle. A plan leaves out the transfers under way, and a
/// node that has just come back is not yet listed as returning.
pub(super) const IDLE_POLLS_MIN: u32 = 4;
/// How a plan names the need to move a leader, after the node's name.
const LEADER_NEED: &str = "leads more than others";
/// The causes for which a leader stays for good.
const LASTING_CAUSES: [&str; 2] = ["hysteresis", "preferred zone"];

/// Whether every node leads its share, within a tenth.
pub(super) fn is_even(status: &Status) -> bool {
    let claimed: u32 = status.nodes.iter().map(|node| node.leaders).sum();
    let led = status.nodes.iter().map(|node| status.shards_led_by(node));
    let share = led.clone().sum::<u32>() / status.cluster.nodes.max(1);
    // A node that was frozen claims its old shards for a moment.
    claimed <= status.cluster.shards && (share - share / 10).max(1) <= led.min().unwrap_or(0)
}

/// What the leaders still wait for; `None` if the scheduler is content with them.
pub(super) fn pending(status: &Status) -> Option<String> {
    for node in &status.nodes {
        let name = NodeId(node.node_id);
        if node.state() == admin_v1::NodeState::Returning {
            return Some(format!("{name} has not been back for `placement.steady_ms`"));
        }
        if !node.troubles.is_empty() {
            return Some(format!("{name} is too unhealthy to lead"));
        }
    }
    let Some(plan) = &status.plan else {
        return Some("the scheduler's plan could not be read".to_owned());
    };
    let delayed = plan.refusals.iter().filter(|refusal| {
        refusal.need.ends_with(LEADER_NEED) && !LASTING_CAUSES.contains(&refusal.cause.as_str())
    });
    let planned = plan.operators.iter().map(|operator| &operator.reason);
    let need = planned.chain(delayed.map(|refusal| &refusal.need)).next()?;
    Some(format!("{need}{}", if plan.paused { ", and the scheduler is paused" } else { "" }))
}

#[cfg(test)]
mod tests {
    use super::super::observer::Observer;
    use super::*;

    /// A healthy cluster whose first node leads the catalog, which is among its `leaders`.
    fn status(leaders: [u32; 3], shards: u32) -> Status {
        let mut status = Status::default();
        status.cluster.set_health(admin_v1::Health::Healthy);
        (status.cluster.nodes, status.cluster.shards) = (3, shards);
        status.cluster.catalog_leader_node_id = NodeId::new(1, 1).0;
        for (number, leaders) in (1..).zip(leaders) {
            status.nodes.push(admin_v1::Node {
                node_id: NodeId::new(1, number).0,
                leaders,
                start_time: Some(prost_types::Timestamp::default()),
                ..Default::default()
            });
        }
        status
    }

    #[test]
    fn leaders_are_even_once_every_node_leads_its_share() {
        assert!(is_even(&status([8, 7, 6], 21)));
        assert!(is_even(&status([106, 105, 90], 301)));
        for leaders in [[11, 10, 0], [9, 8, 4], [11, 10, 10], [1, 1, 0]] {
            assert!(!is_even(&status(leaders, 21)), "{leaders:?}");
        }
    }

    #[test]
    fn uneven_leaders_are_spread_only_while_the_scheduler_stays_content() {
        let polls_until_spread = |cause: &str, state: admin_v1::NodeState| {
            let mut uneven = status([11, 10, 0], 21);
            uneven.nodes[2].set_state(state);
            let need = anchorhold_model::catalog::Reason::LeaderBalance(NodeId::new(1, 1));
            let (need, cause) = (need.to_string(), cause.to_owned());
            let refusals = vec![admin_v1::Refusal { need, cause, ..Default::default() }];
            uneven.plan = Some(admin_v1::ExplainPlanResponse { refusals, ..Default::default() });
            let mut observer = Observer::default();
            (1..10_u32).find(|_| {
                observer.add(Some(uneven.clone()), 0);
                observer.is_spread()
            })
        };
        assert_eq!(polls_until_spread("hysteresis", admin_v1::NodeState::Up), Some(IDLE_POLLS_MIN));
        assert_eq!(polls_until_spread("settling", admin_v1::NodeState::Up), None);
        assert_eq!(polls_until_spread("hysteresis", admin_v1::NodeState::Returning), None);
    }
}
