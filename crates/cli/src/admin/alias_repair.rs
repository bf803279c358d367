//! `anchorhold account repair-aliases`.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_commands::context::Context;
use anchorhold_commands::context::output::{self, counted, thousands};
use serde::Serialize;

/// For one call. A claim that a failover left pending runs out within 15 s.
const CALL_DEADLINE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize)]
struct RepairView {
    account: u32,
    /// Anchors with an alias.
    aliases: u64,
    /// Aliases that did not lead to their anchor.
    restored: u64,
    lost: Vec<LostView>,
}

/// An anchor whose alias a later anchor has kept.
#[derive(Serialize)]
struct LostView {
    anchor_id: String,
    alias: String,
    /// Whether an earlier repair took the alias.
    earlier: bool,
}

/// Runs `anchorhold account repair-aliases`.
pub(super) async fn run(context: &Context, admin: &AdminClient, name: &str) -> anyhow::Result<()> {
    let account = super::account::number(admin, name).await?;
    let admin = admin.with_deadline(CALL_DEADLINE);
    let mut view = RepairView { account, ..RepairView::default() };
    let mut request = admin_v1::RepairAliasesRequest { account, ..Default::default() };
    // An anchor that loses its alias is met again if it lies on a later page.
    let mut lost = BTreeMap::new();
    loop {
        let page = admin.repair_aliases(request.clone()).await?;
        view.aliases += page.aliases;
        view.restored += page.restored;
        for admin_v1::LostAlias { anchor_id, alias, earlier } in page.lost {
            lost.entry(anchor_id.clone()).or_insert(LostView { anchor_id, alias, earlier });
        }
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    view.lost = lost.into_values().collect();
    output::print(context.output, &view, || view.text())
}

impl RepairView {
    fn text(&self) -> String {
        let (checked, restored) = (counted(self.aliases, "anchor"), thousands(self.restored));
        let summary = format!("{checked} with an alias checked, {restored} restored.");
        if self.lost.is_empty() {
            return summary;
        }
        let rows = self.lost.iter().map(|lost| {
            let when = if lost.earlier { "earlier" } else { "now" };
            [lost.anchor_id.clone(), lost.alias.clone(), when.to_owned()]
        });
        format!(
            "{summary} These lost their alias to an anchor that was created later:\n{}",
            output::table(["ANCHOR", "ALIAS", "WHEN"], rows)
        )
    }
}
