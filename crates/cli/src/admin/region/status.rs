//! `anchorhold region status`.

use std::collections::BTreeMap;

use anchorhold_client::admin_v1::{self, RegionPolicy};
use anchorhold_commands::context::Context;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output;
use anchorhold_commands::context::regions::{LAG_MAX, lag};
use anchorhold_model::catalog::Failover;
use prost_types::Timestamp;
use serde::Serialize;

/// From this wait on, a link is named as the cause of a lag.
const SEND_DELAY_SECONDS_MIN: f64 = 2.0;

#[derive(Serialize)]
struct StatusView {
    regions: Vec<RegionView>,
    /// Only with `--accounts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    accounts: Option<Vec<AccountView>>,
    failovers: Vec<FailoverView>,
    catalog_regions: Vec<String>,
    time: Option<String>,
}

#[derive(Serialize)]
struct RegionView {
    name: String,
    policy: Policy,
    served_by: String,
    copy_in: Vec<String>,
    accounts: u32,
    shards: u32,
    shards_served: u32,
    shards_without_copy: u32,
    last_sync_time: Option<String>,
    lag_seconds: Option<f64>,
    send_delay_seconds: f64,
    nodes: u32,
    nodes_answering: u32,
    leaders: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Policy {
    Single,
    Paired,
    Pinned,
    Spanned,
    Unknown,
}

/// How far an account's copy has come.
#[derive(Serialize)]
pub(super) struct AccountView {
    account: u32,
    pub(super) name: String,
    region: String,
    pub(super) shards: u32,
    pub(super) shards_without_copy: u32,
    pub(super) last_sync_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_seconds: Option<f64>,
}

/// A failover, recorded or planned.
#[derive(Serialize)]
pub(super) struct FailoverView {
    pub(super) epoch: u32,
    pub(super) region: String,
    without_node_ids: Vec<u64>,
    pub(super) last_sync_time: Option<String>,
}

/// Runs `region status`.
///
/// # Errors
/// As the cluster says; exit code 3 with `check` if a region's accounts are not protected as set.
pub(super) async fn run(context: &Context, check: bool, accounts: bool) -> anyhow::Result<()> {
    let request = admin_v1::ListRegionsRequest { with_accounts: accounts };
    let admin = context.admin()?;
    let listed = crate::admin::findings::with_view(&admin, admin.list_regions(request)).await?;
    let view = StatusView::new(listed, accounts);
    output::print(context.output, &view, || view.text())?;
    let risks: Vec<String> = view.regions.iter().filter_map(RegionView::risk).collect();
    if check && !risks.is_empty() {
        let is_narrow = view.regions.iter().any(|it| it.risk().is_some() && it.has_narrow_link());
        let next = if is_narrow {
            "give the link between the regions more bandwidth, or write less"
        } else {
            "`anchorhold cluster status` shows which nodes are down"
        };
        return Err(Failure::new(Exit::Unhealthy, risks.join("; "), next).into());
    }
    Ok(())
}

impl StatusView {
    fn new(list: admin_v1::ListRegionsResponse, with_accounts: bool) -> Self {
        let now = list.time;
        let accounts = list.accounts.into_iter().map(|account| AccountView::new(account, now));
        Self {
            regions: list.regions.into_iter().map(|region| RegionView::new(region, now)).collect(),
            accounts: with_accounts.then(|| accounts.collect()),
            failovers: list.failovers.into_iter().map(FailoverView::from).collect(),
            catalog_regions: list.catalog_regions,
            time: now.map(|time| time.to_string()),
        }
    }

    fn text(&self) -> String {
        let header =
            ["REGION", "SERVED BY", "COPY IN", "ACCOUNTS", "SHARDS", "WITHOUT COPY", "LAST SYNC"];
        let mut parts = vec![output::table(header, self.regions.iter().map(RegionView::row))];
        if let Some(accounts) = &self.accounts {
            let header = ["ACCOUNT", "REGION", "SHARDS", "WITHOUT COPY", "LAST SYNC"];
            parts.push(output::table(header, accounts.iter().map(|it| self.account_row(it))));
        }
        let mut notes: Vec<String> = self.regions.iter().flat_map(RegionView::notes).collect();
        notes.extend(self.failovers.iter().map(|failover| {
            let FailoverView { epoch, region, last_sync_time, .. } = failover;
            let time = last_sync_time.as_deref().unwrap_or("-");
            if region == Failover::RECOVERY {
                return format!(
                    "recovery {epoch}: a quorum was lost; writes before {time} were kept."
                );
            }
            format!("failover {epoch}: {region} was lost; writes before {time} were kept.")
        }));
        parts.extend((!notes.is_empty()).then(|| notes.join("\n")));
        parts.join("\n\n")
    }

    fn account_row(&self, account: &AccountView) -> [String; 5] {
        let region = self.regions.iter().find(|region| region.name == account.region);
        let policy = region.map_or(Policy::Unknown, |region| region.policy);
        [
            account.name.clone(),
            account.region.clone(),
            account.shards.to_string(),
            policy.without_copy(account.shards_without_copy),
            ago(account.lag_seconds),
        ]
    }
}

impl Policy {
    fn without_copy(self, shards: u32) -> String {
        match self {
            Self::Paired | Self::Spanned => shards.to_string(),
            Self::Single | Self::Pinned | Self::Unknown => "-".to_owned(),
        }
    }
}

fn ago(lag_seconds: Option<f64>) -> String {
    lag_seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.1} s ago"))
}

impl RegionView {
    fn new(region: admin_v1::RegionStatus, now: Option<Timestamp>) -> Self {
        let policy = match region.policy() {
            RegionPolicy::Single => Policy::Single,
            RegionPolicy::Paired => Policy::Paired,
            RegionPolicy::Pinned => Policy::Pinned,
            RegionPolicy::Spanned => Policy::Spanned,
            RegionPolicy::Unspecified => Policy::Unknown,
        };
        Self {
            name: region.name,
            policy,
            served_by: region.served_by,
            copy_in: region.copy_in,
            accounts: region.accounts,
            shards: region.shards,
            shards_served: region.shards_served,
            shards_without_copy: region.shards_without_copy,
            last_sync_time: region.last_sync_time.map(|time| time.to_string()),
            lag_seconds: lag(region.last_sync_time, now).map(|lag| lag.as_secs_f64()),
            send_delay_seconds: f64::from(region.send_delay_ms) / 1_000.0,
            nodes: region.nodes,
            nodes_answering: region.nodes_answering,
            leaders: region.leaders.into_iter().collect(),
        }
    }

    fn row(&self) -> [String; 7] {
        let copy_in = match self.policy {
            Policy::Pinned => "(pinned)".to_owned(),
            Policy::Single => "(none)".to_owned(),
            Policy::Spanned => format!("{} (spanned)", self.copy_in.join(", ")),
            Policy::Paired | Policy::Unknown => self.copy_in.join(", "),
        };
        [
            self.name.clone(),
            self.served_by.clone(),
            copy_in,
            self.accounts.to_string(),
            self.shards.to_string(),
            self.policy.without_copy(self.shards_without_copy),
            ago(self.lag_seconds),
        ]
    }

    /// What the row does not show and is not as usual.
    fn notes(&self) -> Vec<String> {
        let Self { name, served_by, shards, shards_served, nodes, nodes_answering, .. } = self;
        let mut notes = Vec::new();
        if *nodes == 0 {
            notes.push(format!("{name} has no nodes."));
        } else if nodes_answering < nodes {
            notes.push(format!("{name}: {nodes_answering} of {nodes} nodes answer."));
        }
        if shards_served < shards {
            notes.push(format!(
                "{name}: {shards_served} of {shards} shards are served by {served_by}."
            ));
        }
        if self.has_narrow_link() {
            notes.push(format!(
                "{name}: the link from {served_by} to {} is full; entries wait {:.1} s in it.",
                self.copy_in.join(", "),
                self.send_delay_seconds
            ));
        }
        notes
    }

    fn has_narrow_link(&self) -> bool {
        SEND_DELAY_SECONDS_MIN <= self.send_delay_seconds
    }

    /// Why `--check` fails for this region.
    fn risk(&self) -> Option<String> {
        let Self { name, shards, shards_without_copy, .. } = self;
        if 0 < *shards_without_copy {
            return Some(format!(
                "{shards_without_copy} of {shards} shards of {name} have no copy"
            ));
        }
        match self.lag_seconds {
            Some(seconds) if LAG_MAX.as_secs_f64() < seconds => {
                Some(format!("the copy of {name} lags by {seconds:.1} s"))
            }
            None if self.policy == Policy::Paired && 0 < *shards => {
                Some(format!("the copy of {name} has no last sync time"))
            }
            Some(_) | None => None,
        }
    }
}

impl AccountView {
    pub(super) fn new(account: admin_v1::AccountSync, now: Option<Timestamp>) -> Self {
        Self {
            account: account.account,
            name: account.name,
            region: account.region,
            shards: account.shards,
            shards_without_copy: account.shards_without_copy,
            last_sync_time: account.last_sync_time.map(|time| time.to_string()),
            lag_seconds: lag(account.last_sync_time, now).map(|lag| lag.as_secs_f64()),
        }
    }
}

impl From<admin_v1::FailoverRecord> for FailoverView {
    fn from(record: admin_v1::FailoverRecord) -> Self {
        Self {
            epoch: record.epoch,
            region: record.region,
            without_node_ids: record.without_node_ids,
            last_sync_time: record.last_sync_time.map(|time| time.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(name: &str, policy: RegionPolicy) -> admin_v1::RegionStatus {
        admin_v1::RegionStatus {
            name: name.to_owned(),
            policy: policy.into(),
            served_by: name.to_owned(),
            accounts: 3,
            shards: 9,
            shards_served: 9,
            nodes: 3,
            nodes_answering: 3,
            ..Default::default()
        }
    }

    fn north() -> admin_v1::RegionStatus {
        admin_v1::RegionStatus {
            copy_in: vec!["south".to_owned()],
            last_sync_time: Some(Timestamp { seconds: 99, nanos: 300_000_000 }),
            ..region("north", RegionPolicy::Paired)
        }
    }

    fn at(seconds: i64) -> Option<Timestamp> {
        Some(Timestamp { seconds, nanos: 0 })
    }

    #[test]
    fn the_table_shows_each_policy_and_notes_what_is_down() {
        let dark = admin_v1::RegionStatus { nodes_answering: 0, shards_served: 0, ..north() };
        let regions = vec![dark, region("singapore", RegionPolicy::Pinned)];
        let list = admin_v1::ListRegionsResponse { regions, time: at(100), ..Default::default() };
        assert_eq!(
            StatusView::new(list, false).text(),
            "\
REGION     SERVED BY  COPY IN   ACCOUNTS  SHARDS  WITHOUT COPY  LAST SYNC
north      north      south     3         9       0             0.7 s ago
singapore  singapore  (pinned)  3         9       -             -

north: 0 of 3 nodes answer.
north: 0 of 9 shards are served by north."
        );
    }

    #[test]
    fn the_check_fails_for_a_missing_or_old_copy_only() {
        let risk = |region, now| RegionView::new(region, at(now)).risk();
        assert_eq!(risk(north(), 109), None);
        assert_eq!(risk(north(), 110).unwrap(), "the copy of north lags by 10.7 s");
        let copying = admin_v1::RegionStatus { shards_without_copy: 2, ..north() };
        assert_eq!(risk(copying, 100).unwrap(), "2 of 9 shards of north have no copy");
        assert!(risk(region("north", RegionPolicy::Paired), 100).is_some());
        for policy in [RegionPolicy::Single, RegionPolicy::Pinned, RegionPolicy::Spanned] {
            assert_eq!(risk(region("north", policy), 100), None);
        }
    }

    #[test]
    fn a_full_link_is_named_as_the_cause_of_a_lag() {
        let notes = |send_delay_ms| {
            RegionView::new(admin_v1::RegionStatus { send_delay_ms, ..north() }, at(130)).notes()
        };
        assert!(notes(300).is_empty());
        let note = "north: the link from north to south is full; entries wait 25.0 s in it.";
        assert_eq!(notes(25_000), [note]);
    }
}
