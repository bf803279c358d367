//! Accounts that are created, imported or restored while faults are on. Each way places new shards.

use anchorhold_client::{Client, admin_v1, v1};
use anchorhold_model::{AccountNumber, KeyRange, Space};
use anyhow::Context as _;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::{CALL_DEADLINE, admin};
use crate::run::Run;
use crate::workload::{make_account, make_key};

/// The accounts that commands have made so far.
#[derive(Default)]
pub(super) struct NewAccounts(Vec<NewAccount>);

struct NewAccount {
    region: String,
    api_key: String,
    /// The anchor of its first acknowledged write.
    anchor_id: String,
}

impl NewAccounts {
    pub(super) async fn create(
        &mut self,
        run: &Run,
        region: String,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        let (_, api_key) = make_account(&admin(run)?, &region, 1, Some(&region), rng).await?;
        self.add(run, region, api_key).await
    }

    pub(super) async fn import(
        &mut self,
        run: &Run,
        region: String,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        let admin = admin(run)?;
        let (account, api_key) = make_account(&admin, &region, 1, Some(&region), rng).await?;
        let cut = KeyRange::of_space(AccountNumber(account), Space::Local(0)).start;
        let cuts = admin_v1::LayoutCuts { keys: vec![cut.0.to_be_bytes().to_vec().into()] };
        let layout = Some(admin_v1::lay_out_account_request::Layout::Cuts(cuts));
        admin
            .lay_out_account(admin_v1::LayOutAccountRequest {
                account,
                layout,
                ..Default::default()
            })
            .await?;
        self.add(run, region, api_key).await
    }

    /// Restores an empty account, as from another cluster's backup.
    pub(super) async fn restore(
        &mut self,
        run: &Run,
        region: String,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        let admin = admin(run)?;
        let listed =
            admin.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await?;
        let (number, backup_time) = (rng.random_range(1_000..60_000), listed.time);
        let account = Some(admin_v1::BackupAccount {
            number,
            name: format!("chaos-restored-{number}"),
            create_time: backup_time,
            region: listed.regions.into_iter().find(|it| it.name == region),
            ..Default::default()
        });
        admin
            .begin_restore(admin_v1::BeginRestoreRequest { account, backup_time, cuts: Vec::new() })
            .await?;
        admin
            .finish_restore(admin_v1::FinishRestoreRequest { accounts: vec![number], backup_time })
            .await?;
        self.add(run, region, make_key(&admin, number).await?.1).await
    }

    async fn add(&mut self, run: &Run, region: String, api_key: String) -> anyhow::Result<()> {
        let anchor_id = write(&connect(run, &region, &api_key).await?).await?;
        self.0.push(NewAccount { region, api_key, anchor_id });
        Ok(())
    }

    /// Each account must have its first write, and take another.
    pub(super) async fn check(&self, run: &Run) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.0.is_empty(),
            "no account was created, imported or restored before it"
        );
        for NewAccount { region, api_key, anchor_id } in &self.0 {
            let client = connect(run, region, api_key).await?;
            client
                .get_anchor(anchor_id.as_str())
                .await
                .with_context(|| format!("reading {anchor_id}"))?;
            write(&client).await?;
        }
        Ok(())
    }

    /// A client of each account of a region.
    pub(super) async fn clients(&self, run: &Run, region: &str) -> anyhow::Result<Vec<Client>> {
        let mut clients = Vec::new();
        for account in self.0.iter().filter(|it| it.region == region) {
            clients.push(connect(run, region, &account.api_key).await?);
        }
        Ok(clients)
    }
}

/// A client of a region's nodes, or of all others if none of those runs.
async fn connect(run: &Run, region: &str, api_key: &str) -> anyhow::Result<Client> {
    let mut nodes = run.driver.members();
    if nodes.iter().any(|node| node.region == region) {
        nodes.retain(|node| node.region == region);
    }
    Ok(Client::connect(run.driver.config_of(&nodes, api_key, CALL_DEADLINE)).await?)
}

async fn write(client: &Client) -> anyhow::Result<String> {
    let pose = Some(v1::Pose::on_earth(0.0, 0.0, 0.0));
    let created = client.create_anchor(v1::Anchor { pose, ..Default::default() }).await?;
    Ok(created.anchor.context("a created anchor is returned")?.id)
}
