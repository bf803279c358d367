//! `anchorhold backup status` and `prune`: which points a location holds, and which it should.

use std::time::Duration;

use anchorhold_backup::{AccountStatus, PruneOptions, Restorable, now_ms, time_text};
use clap::Args;
use serde_json::json;

use super::{Display, LocationArgs, with_exit_code};
use crate::context::duration::{self, Moment};
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, thousands};

#[derive(Args, Debug)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Exit with code 3 if an account is missing, a point is in the future, or an account's newest is older
    /// than --max-age; with code 7 if a file of the newest point is missing, or its oldest maps cannot be read
    #[arg(long)]
    check: bool,
    /// The age that --check allows
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::seconds, requires = "check")]
    max_age: Duration,
    /// Only the points of the cluster whose id begins with this; --check needs it if there are several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Keep every point of this last while, such as 90min, 7d or 6months; the newest backup always stays
    #[arg(long, value_name = "TIME", value_parser = keep)]
    keep: Duration,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl StatusArgs {
    pub(super) async fn run(self, format: Format) -> anyhow::Result<()> {
        let mut location = self.location.open(false).await?;
        if let Some(prefix) = &self.cluster {
            let id = anchorhold_backup::find_cluster(&location, prefix).await;
            location = location.of_cluster(&id.map_err(with_exit_code)?);
        }
        let status =
            anchorhold_backup::status(&location, now_ms()).await.map_err(with_exit_code)?;
        let Restorable { clusters, future, .. } = &status;
        let mut by_cluster = Vec::new();
        for id in clusters {
            let own = match clusters.len() {
                1 => Ok(status.clone()),
                _ => anchorhold_backup::status(&location.of_cluster(id), now_ms()).await,
            };
            by_cluster.push((id.clone(), own.map_err(with_exit_code)?));
        }
        print_status(format, &status, &by_cluster)?;
        if self.check && 1 < clusters.len() {
            let problem = format!("several clusters have points in {}", location.name());
            let ids = Vec::from_iter(clusters.iter().map(String::as_str)).join(", ");
            let ids = anchorhold_client::escape_controls(&ids);
            let next = format!("pass --cluster with one of {ids}");
            return Err(Failure::new(Exit::Usage, problem, next).into());
        }
        for point in future.iter().skip(usize::from(self.check)) {
            output::tell(&format!("warning: {point}"));
        }
        if !self.check {
            for name in &status.missing {
                output::tell(&format!("warning: the newest backup lacks the account {name}"));
            }
            return Ok(());
        }
        let Some(problem) = status.problem(self.max_age) else {
            return anchorhold_backup::check_complete(&location, &status)
                .await
                .map_err(with_exit_code);
        };
        let problem =
            format!("{}: {}", location.name(), anchorhold_client::escape_controls(&problem));
        let next = if future.is_empty() {
            "check that `anchorhold backup follow` runs, and read its log; if pinned accounts have a job of \
             their own, add --without-pinned to the job of this location"
        } else {
            "check the clocks of the nodes and of this machine; if the date is wrong, take a new \
             backup and remove that one"
        };
        Err(Failure::new(Exit::Unhealthy, problem, next).into())
    }
}

fn print_status(
    format: Format,
    status: &Restorable,
    by_cluster: &[(String, Restorable)],
) -> anyhow::Result<()> {
    let value = |account: &AccountStatus| {
        json!({
            "name": account.name,
            "oldest_time": time_text(account.oldest.end_time_ms),
            "newest_time": time_text(account.newest.end_time_ms),
            "newest_begin_time": time_text(account.newest.begin_time_ms),
            "deleted": account.is_deleted,
            "exempt": account.is_exempt,
        })
    };
    let row = |account: &AccountStatus| {
        let age = humantime::format_duration(Duration::from_secs(status.age(account).as_secs()));
        let age = if account.is_deleted { "deleted".to_owned() } else { age.to_string() };
        let [oldest, newest] = [account.oldest, account.newest].map(|it| time_text(it.end_time_ms));
        [account.name.clone(), oldest, newest, age]
    };
    let accounts = |of: &Restorable| Vec::from_iter(of.accounts.iter().map(value));
    let clusters =
        by_cluster.iter().map(|(id, own)| json!({"cluster_id": id, "accounts": accounts(own)}));
    let value = json!({
        "accounts": accounts(status),
        "missing_accounts": status.missing,
        "clusters": clusters.collect::<Vec<_>>(),
        "future_backups": status.future.iter().map(|point| &point.backup).collect::<Vec<_>>(),
    });
    output::print(format, &value, || {
        if by_cluster.len() <= 1 {
            let header = ["ACCOUNT", "OLDEST", "NEWEST", "AGE"];
            return output::table(header, status.accounts.iter().map(row));
        }
        let rows = by_cluster.iter().flat_map(|(id, own)| {
            let rows = own.accounts.iter().map(row);
            rows.map(move |[name, oldest, newest, age]| [name, oldest, newest, age, id.clone()])
        });
        output::table(["ACCOUNT", "OLDEST", "NEWEST", "AGE", "CLUSTER"], rows)
    })
}

impl PruneArgs {
    pub(super) async fn run(self, format: Format) -> anyhow::Result<()> {
        let (location, display) = (self.location.open(false).await?, Display::default());
        if !self.dry_run {
            location.check_writer().map_err(with_exit_code)?;
        }
        let options = PruneOptions { keep: self.keep, now_ms: now_ms(), dry_run: self.dry_run };
        let pruned = anchorhold_backup::prune(&location, &options, &|it| display.show(it)).await;
        let pruned = display.finish(pruned, "run the command again to finish")?;
        output::print(format, &pruned, || {
            let backups = pruned.backups_removed.join(", ");
            output::facts(&[
                ("backups removed", if backups.is_empty() { "none".to_owned() } else { backups }),
                ("maps retired", thousands(pruned.maps_retired)),
                ("maps removed", thousands(pruned.maps_removed)),
            ])
        })?;
        if self.dry_run {
            output::tell("dry run: nothing was changed");
        }
        Ok(())
    }
}

/// A duration with a unit: whoever writes `--keep 7` means days or backups, not seconds.
pub(super) fn keep(text: &str) -> Result<Duration, String> {
    if text.parse::<f64>().is_ok() {
        return Err("needs a unit, such as 7d or 12h".to_owned());
    }
    // For restic, `3m` is three months. As minutes, it would delete months of backups.
    duration::refuse_unit(text, "m")?;
    duration::seconds(text)
}

/// Reads `--at`, which must not be in the future.
pub(super) fn past_moment(text: &str) -> Result<Moment, String> {
    let moment = Moment::parse(text)?;
    let Moment::At(time) = moment else { return Ok(moment) };
    // The cluster's clocks may be a little ahead.
    if u64::try_from(time.seconds).is_ok_and(|seconds| now_ms() / 1_000 + 60 < seconds) {
        return Err(format!("{time} is in the future; leave --at out for the newest point"));
    }
    Ok(moment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_refuses_a_bare_m() {
        for text in ["3m", "2y 5 m", "1m15d", "1y3M"] {
            assert!(keep(text).unwrap_err().contains("write min, months or d"), "{text}");
        }
        for text in ["3min", "3 Months", "250ms", "45minutes", "9d"] {
            assert_eq!(keep(text), Ok(duration::seconds(text).unwrap()));
        }
    }

    #[test]
    fn a_point_in_time_has_a_zone_and_is_not_in_the_future() {
        for good in ["15m", "2020-01-09T10:00:00Z", "2020-01-09 10:00:00-08:00"] {
            past_moment(good).unwrap();
        }
        for bad in ["2020-01-09", "2020-01-09 10:00:00", "9999-01-09T10:00:00Z"] {
            past_moment(bad).unwrap_err();
        }
    }
}
