//! Liveness: once everything has healed, the cluster founds, elects, answers and catches up, each
//! within its time.

use std::time::Duration;

/// From the first start until the account is made and every shard leads.
pub const FOUNDED_WITHIN: Duration = Duration::from_secs(60);
/// From the heal until every shard has a leader, without a call. Also for replacing a stuck leader.
pub const ELECTED_WITHIN: Duration = Duration::from_secs(15);
/// From there until every write is answered for good and every anchor is read back.
pub const ANSWERED_WITHIN: Duration = Duration::from_secs(40);
/// From there until all replicas of a shard have applied the same index.
pub const SETTLED_WITHIN: Duration = Duration::from_secs(20);
/// From there until no node has received a Raft message for [`SILENT_FOR`].
pub const SILENT_WITHIN: Duration = Duration::from_secs(20);
/// Longer than the interval at which nodes ask each other what they lead.
pub const SILENT_FOR: Duration = Duration::from_secs(4);
/// From the start of a stall or of starvation until other nodes lead all shards.
pub const LEADERS_MOVED_WITHIN: Duration = Duration::from_secs(20);
/// From a second after a node's connections have died until all replicas have caught up.
pub const RECONNECTED_WITHIN: Duration = Duration::from_secs(5);
/// From the replacement of a disk until its node has all replicas again.
pub const REBUILT_WITHIN: Duration = Duration::from_secs(30);
/// From the heal until no node has a health condition. Some last 30 s beyond their cause.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(45);

/// Judges how long something takes that must end.
///
/// # Errors
/// If it has taken too long.
pub fn check(what: &str, taken: Duration, within: Duration) -> Result<(), String> {
    if taken <= within {
        return Ok(());
    }
    Err(format!("liveness: {what} has taken longer than {within:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_takes_too_long_is_found() {
        check("it", ANSWERED_WITHIN, ANSWERED_WITHIN).unwrap();
        check("it", ANSWERED_WITHIN + Duration::from_millis(1), ANSWERED_WITHIN).unwrap_err();
    }
}
