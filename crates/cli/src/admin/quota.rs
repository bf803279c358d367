//! `anchorhold account quota set|show|clear`.

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_commands::context::{Context, output};
use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;

use super::account;

/// Units of a size, in lower case, and their bytes.
const UNITS: [(&str, u64); 10] = [
    ("", 1),
    ("b", 1),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
];

#[derive(Subcommand, Debug)]
pub(super) enum QuotaCommand {
    /// Set limits of an account; those that are not given stay as they are
    Set(SetArgs),
    /// Show an account's limits and its usage
    Show {
        /// Name or number of the account
        account: String,
    },
    /// Remove all limits of an account
    Clear {
        /// Name or number of the account
        account: String,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("limits").required(true).multiple(true))]
pub(super) struct SetArgs {
    /// Name or number of the account
    account: String,
    /// Anchors that it may store
    #[arg(long, value_name = "N", group = "limits")]
    anchors: Option<u64>,
    /// Bytes that it may store, counted in one replica, such as 500MiB or 2GB
    #[arg(long, value_name = "SIZE", group = "limits", value_parser = size)]
    bytes: Option<u64>,
    /// Calls a second that it may make on each node
    #[arg(long, value_name = "N", group = "limits", value_parser = clap::value_parser!(u32).range(1..))]
    calls_per_second: Option<u32>,
    /// Anchors that each subject of a token with --own may store
    #[arg(long, value_name = "N", group = "limits")]
    creator_anchors: Option<u64>,
    /// Bytes that each such subject may store
    #[arg(long, value_name = "SIZE", group = "limits", value_parser = size)]
    creator_bytes: Option<u64>,
}

/// An account's limits; `None` means no limit.
#[derive(Serialize)]
pub(super) struct Limits {
    pub(super) anchors: Option<u64>,
    pub(super) bytes: Option<u64>,
    calls_per_second: Option<u32>,
    creator_anchors: Option<u64>,
    creator_bytes: Option<u64>,
}

#[derive(Serialize)]
struct QuotaView {
    account: u32,
    anchors: u64,
    bytes: u64,
    shards_missing: u32,
    quota: Limits,
}

pub(super) async fn run(
    context: &Context,
    admin: &AdminClient,
    command: QuotaCommand,
) -> anyhow::Result<()> {
    let (QuotaCommand::Set(SetArgs { account, .. })
    | QuotaCommand::Show { account }
    | QuotaCommand::Clear { account }) = &command;
    let account = account::number(admin, account).await?;
    match command {
        QuotaCommand::Set(SetArgs {
            anchors,
            bytes,
            calls_per_second,
            creator_anchors,
            creator_bytes,
            ..
        }) => {
            let quota = Some(admin_v1::Quota {
                anchors,
                bytes,
                calls_per_second,
                creator_anchors,
                creator_bytes,
            });
            admin
                .set_quota(admin_v1::SetQuotaRequest { account, quota, ..Default::default() })
                .await?;
        }
        QuotaCommand::Clear { .. } => {
            admin
                .clear_quota(admin_v1::ClearQuotaRequest { account, ..Default::default() })
                .await?;
        }
        QuotaCommand::Show { .. } => {}
    }
    let reply = admin.get_quota(admin_v1::GetQuotaRequest { account }).await?;
    let admin_v1::Usage { anchors, bytes, shards_missing } = reply.usage.unwrap_or_default();
    let view = QuotaView { account, anchors, bytes, shards_missing, quota: reply.quota.into() };
    output::print(context.output, &view, || view.table())?;
    warn_of_missing_shards(shards_missing);
    Ok(())
}

pub(super) fn warn_of_missing_shards(shards: u32) {
    if 0 < shards {
        let shards = output::counted(shards.into(), "shard");
        output::tell(&format!(
            "warning: the usage leaves out {shards} of which no replica answers"
        ));
    }
}

impl QuotaView {
    fn table(&self) -> String {
        let Limits { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } =
            self.quota;
        let rate = calls_per_second.map(|rate| format!("{rate} on each node"));
        let rows = [
            ("anchors", output::thousands(self.anchors), anchors.map(output::thousands)),
            ("bytes", output::bytes(self.bytes), bytes.map(output::bytes)),
            ("calls per second", "-".to_owned(), rate),
        ];
        let of_creators = [
            ("anchors of each creator", "-".to_owned(), creator_anchors.map(output::thousands)),
            ("bytes of each creator", "-".to_owned(), creator_bytes.map(output::bytes)),
        ];
        let of_creators = of_creators.into_iter().filter(|(_, _, limit)| limit.is_some());
        let rows = rows.into_iter().chain(of_creators).map(|(resource, used, limit)| {
            [resource.to_owned(), used, limit.unwrap_or_else(|| "none".to_owned())]
        });
        output::table(["RESOURCE", "USED", "LIMIT"], rows)
    }
}

impl From<Option<admin_v1::Quota>> for Limits {
    fn from(quota: Option<admin_v1::Quota>) -> Self {
        let admin_v1::Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } =
            quota.unwrap_or_default();
        Self { anchors, bytes, calls_per_second, creator_anchors, creator_bytes }
    }
}

/// Reads a number of bytes, with or without a unit.
fn size(text: &str) -> Result<u64, String> {
    let parse = || {
        let is_number = |it: char| it.is_ascii_digit() || it == '.';
        let (number, unit) = text.split_at(text.find(|it| !is_number(it)).unwrap_or(text.len()));
        let (_, factor) = UNITS.iter().find(|(name, _)| unit.trim().eq_ignore_ascii_case(name))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        u64::try_from(digits.checked_mul(u128::from(*factor))? / scale).ok()
    };
    parse().ok_or_else(|| {
        "use a number of bytes, or one with KiB, MiB, GiB, TiB, kB, MB, GB or TB".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_or_decimal_units() {
        let sizes = ["0", "12", "20MiB", "20 mib", "1.5GiB", "2GB"].map(|text| size(text).unwrap());
        assert_eq!(sizes, [0, 12, 20 << 20, 20 << 20, 3 << 29, 2_000_000_000]);
        for wrong in ["", ".", "MiB", "-1", "1.2.3", "20M", "1e3", "99999999TiB"] {
            assert!(size(wrong).is_err(), "{wrong}");
        }
    }
}
