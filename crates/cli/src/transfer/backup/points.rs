//! `anchorhold backup status` and `prune`: which points a location holds, and which it should.

use std::time::{Duration, UNIX_EPOCH};

use anchorhold_backup::{AccountStatus, PruneOptions};
use clap::Args;
use serde_json::json;

use super::report::time_text;
use super::{Display, LocationArgs, with_exit_code};
use crate::context::duration::{self, Moment};
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, thousands};

#[derive(Args, Debug)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Exit with code 3 if there is no point, or an account's newest is older than --max-age
    #[arg(long)]
    check: bool,
    /// The age that --check allows
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::seconds, requires = "check")]
    max_age: Duration,
}

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Keep every point of this last while, such as 7d; the newest backup always stays
    #[arg(long, value_name = "TIME", value_parser = keep)]
    keep: Duration,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl StatusArgs {
    pub(super) async fn run(self, format: Format) -> anyhow::Result<()> {
        let location = self.location.open(false).await?;
        let accounts = anchorhold_backup::status(&location).await.map_err(with_exit_code)?;
        let now_ms = now_ms();
        // Writes since the beginning of a point may be missing from it.
        let age = |it: &AccountStatus| {
            Duration::from_millis(now_ms.saturating_sub(it.newest.begin_time_ms))
        };
        let value = |account: &AccountStatus| {
            json!({
                "name": account.name,
                "oldest_time": time_text(account.oldest.end_time_ms),
                "newest_time": time_text(account.newest.end_time_ms),
                "newest_begin_time": time_text(account.newest.begin_time_ms),
                "deleted": account.is_deleted,
            })
        };
        let row = |account: &AccountStatus| {
            let age = humantime::format_duration(Duration::from_secs(age(account).as_secs()));
            let age = if account.is_deleted { "deleted".to_owned() } else { age.to_string() };
            let [oldest, newest] =
                [account.oldest, account.newest].map(|it| time_text(it.end_time_ms));
            [account.name.clone(), oldest, newest, age]
        };
        let value = json!({"accounts": accounts.iter().map(value).collect::<Vec<_>>()});
        output::print(format, &value, || {
            output::table(["ACCOUNT", "OLDEST", "NEWEST", "AGE"], accounts.iter().map(row))
        })?;
        let stale = accounts.iter().filter(|it| !it.is_deleted && self.max_age < age(it));
        let stale: Vec<&str> = stale.map(|account| account.name.as_str()).collect();
        let problem = match (self.check, accounts.is_empty(), stale.is_empty()) {
            (false, ..) | (true, false, true) => return Ok(()),
            (true, true, _) => format!("there is no finished backup in {}", location.name()),
            (true, false, false) => format!(
                "the newest point is older than {} for {}",
                humantime::format_duration(self.max_age),
                anchorhold_client::escape_controls(&stale.join(", "))
            ),
        };
        let next = "check that `anchorhold backup follow` runs, and read its log";
        Err(Failure::new(Exit::Unhealthy, problem, next).into())
    }
}

impl PruneArgs {
    pub(super) async fn run(self, format: Format) -> anyhow::Result<()> {
        let (location, display) = (self.location.open(false).await?, Display::default());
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
    // Elsewhere `3M` is read as minutes. Here that would delete months of backups.
    if text.contains('M') {
        return Err("M may be minutes or months: write m or d".to_owned());
    }
    duration::seconds(text)
}

/// Reads `--at`. A time in the wrong zone would restore a point from before or after the mistake.
pub(super) fn past_moment(text: &str) -> Result<Moment, String> {
    let moment = Moment::parse(text)?;
    let Moment::At(time) = moment else { return Ok(moment) };
    let after_hour = text.split_once(':').map_or("", |(_, rest)| rest);
    if !after_hour.contains(['Z', 'z', '+', '-']) {
        return Err("needs a time of day and a zone, such as 2027-01-31T12:00:00Z".to_owned());
    }
    // The cluster's clocks may be a little ahead.
    if u64::try_from(time.seconds).is_ok_and(|seconds| now_ms() / 1_000 + 60 < seconds) {
        return Err(format!("{time} is in the future; leave --at out for the newest point"));
    }
    Ok(moment)
}

/// By this machine's clock.
pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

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
