//! Revokes keys and erases users of an app, and then tries their credentials at every node.
//!
//! The calls delete and read an anchor that does not exist. They need a shard's quorum like any other, and
//! change nothing that another checker knows. Their failures count against no budget.
//!
//! Not here: judging (`checker::revocation`).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, Reason, admin_v1, v1};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert::pose_from_wire;
use futures::future::{try_join, try_join_all};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, TOKEN_LIFETIME};
use crate::history::Level;
use crate::history::revocation::{self, RevokedCalls};
use crate::workload::stage::Stage;
use crate::workload::{Clients, NodeAccess, wire};

/// Pause between two rounds. A twentieth of the run's age is added, so that a soak does not fill the
/// catalog with erasures.
const PAUSE: Duration = Duration::from_secs(5);
/// Deadline of a change of the catalog.
const CHANGE_DEADLINE: Duration = Duration::from_secs(15);
/// Deadline of a call with a revoked credential.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Pause between two such calls at one node.
const CALL_PAUSE: Duration = Duration::from_millis(500);
/// For how long a node is called that does not refuse the credential; twice as long if it has served it.
const CALLED_MAX: Duration = Duration::from_secs(25);

/// The administrator of one app.
pub(in crate::workload) struct Revoker {
    pub(in crate::workload) stage: Arc<Stage>,
    pub(in crate::workload) clients: Clients,
    pub(in crate::workload) account: u32,
    /// The workload's history, beside which the calls are recorded.
    pub(in crate::workload) history: PathBuf,
}

impl Revoker {
    /// Runs until the workload stops.
    pub(in crate::workload) async fn run(self) -> anyhow::Result<()> {
        let (admin, begun) = (self.clients.admin(CHANGE_DEADLINE)?, Instant::now());
        let mut next_key = self.create_key(&admin).await;
        let mut round = 0_u32;
        while self.stage.goes_on() {
            // A round ahead, so that a node knows the key before a fault keeps the catalog from it.
            let key = std::mem::replace(&mut next_key, self.create_key(&admin).await);
            round += 1;
            try_join(self.revoke(&admin, key), self.erase(format!("leaver-{round}"))).await?;
            let next = Instant::now() + PAUSE + begun.elapsed() / 20;
            while self.stage.goes_on() && Instant::now() < next {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// A new key's id and text. The text is empty if the first response was lost.
    async fn create_key(&self, admin: &AdminClient) -> Option<(String, String)> {
        let request = admin_v1::CreateNamedApiKeyRequest {
            account: self.account,
            name: "to-revoke".to_owned(),
            role: v1::AccessRole::Owner.into(),
            ..Default::default()
        };
        let created = admin.create_named_api_key(request).await.ok()?;
        Some((created.key?.key_id, created.api_key))
    }

    async fn revoke(
        &self,
        admin: &AdminClient,
        key: Option<(String, String)>,
    ) -> anyhow::Result<()> {
        let Some((key_id, key)) = key else { return Ok(()) };
        let (account, name) = (self.account, format!("the revoked key {key_id}"));
        let request = admin_v1::RevokeApiKeyRequest {
            account,
            key_id,
            allow_unconfirmed: true,
            ..Default::default()
        };
        if admin.revoke_api_key(request).await.is_err() || key.is_empty() {
            return Ok(());
        }
        self.call_all(&name, &key).await
    }

    async fn erase(&self, subject: String) -> anyhow::Result<()> {
        let owner = self.stage.client.with_deadline(CHANGE_DEADLINE);
        let name = format!("the erased user {subject}");
        let request = v1::CreateTokenRequest {
            own_subject: subject.clone(),
            lifetime: Some(TOKEN_LIFETIME),
            ..Default::default()
        };
        let Ok(created) = owner.create_token(request).await else { return Ok(()) };
        let request =
            v1::EraseSubjectRequest { subject, allow_unconfirmed: true, ..Default::default() };
        if owner.erase_subject(request).await.is_err() {
            return Ok(());
        }
        self.call_all(&name, &created.token).await
    }

    async fn call_all(&self, name: &str, credential: &str) -> anyhow::Result<()> {
        let nodes = self.clients.access.nodes.iter();
        let calls: Vec<_> = nodes.map(|node| self.call_one(node, name, credential)).collect();
        try_join_all(calls).await.map(drop)
    }

    /// Writes and reads in turn at one node until it refuses the credential, and records the result.
    async fn call_one(
        &self,
        node: &NodeAccess,
        name: &str,
        credential: &str,
    ) -> anyhow::Result<()> {
        let client = self.clients.client_of_node(node, credential, CALL_DEADLINE).await?;
        let (id, begun) = (self.missing_id()?, Instant::now());
        let (mut served_ns, mut is_write) = (Vec::new(), true);
        let is_refused = loop {
            let start_ns = self.stage.clock.now_ns();
            let result = if is_write {
                client.delete_anchor(id.as_str()).await.map(drop)
            } else {
                let read = Some(wire::read_options(Level::Linearizable));
                client.get_anchor(v1::GetAnchorRequest { id: id.clone(), read }).await.map(drop)
            };
            match result.map_err(|error| error.reason()) {
                Ok(()) | Err(Some(Reason::AnchorNotFound)) => served_ns.push(start_ns),
                Err(Some(Reason::CredentialInvalid | Reason::SubjectBlocked)) => break true,
                Err(_) => {}
            }
            let time_max = if served_ns.is_empty() { CALLED_MAX } else { 2 * CALLED_MAX };
            if !self.stage.goes_on() || time_max < begun.elapsed() {
                break false;
            }
            is_write = !is_write;
            sleep(CALL_PAUSE).await;
        };
        let (credential, node) = (name.to_owned(), node.name.clone());
        revocation::append(&self.history, &RevokedCalls { credential, node, served_ns, is_refused })
    }

    /// The id of an anchor that no client creates.
    fn missing_id(&self) -> anyhow::Result<String> {
        let frame = Some(v1::pose::Frame::Geo(v1::GeoPose::default()));
        let pose = pose_from_wire(Some(v1::Pose { frame }))?;
        Ok(AnchorId::derive(AccountNumber(self.account), &pose, RequestId(0), 0, 0).to_string())
    }
}
