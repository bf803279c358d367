//! The way into a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, ClientError, admin_v1};
use anyhow::Context as _;

/// Where a cluster is, for its clients and operators.
#[derive(Clone)]
pub struct ClusterAccess {
    /// All nodes, as clients reach them.
    pub nodes: Vec<NodeAccess>,
    /// Addresses that take the operators' calls, `host:port`.
    pub admin_endpoints: Vec<String>,
    /// The operators' key.
    pub admin_key: String,
    /// Whether clients may go to the addresses that nodes name for each other. Not if the harness
    /// stands between clients and nodes at other addresses.
    pub is_direct: bool,
}

/// One node, as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAccess {
    /// Its id in the cluster.
    pub node_id: u64,
    /// Its name in the topology.
    pub name: String,
    /// The region that it stands in.
    pub region: String,
    /// The zone within the region.
    pub zone: String,
    /// Its client address, `host:port`: a proxy's, if there is one.
    pub endpoint: String,
}

/// Makes the clients of a cluster that may speak TLS.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    pub(crate) access: ClusterAccess,
    /// The cluster's CA; `None` for plaintext.
    pub(crate) ca_file: Option<PathBuf>,
    /// Precedes a workload's name in the name of its account.
    pub(crate) account_prefix: String,
}

impl ClusterAccess {
    /// A client of an account, which may use every node.
    ///
    /// # Errors
    /// If no node answers, or the key is refused.
    pub async fn client(&self, api_key: &str, deadline: Duration) -> Result<Client, ClientError> {
        self.plaintext().client(api_key, deadline).await
    }

    /// A client of an account that talks to one node only.
    ///
    /// # Errors
    /// If the address is none.
    pub async fn client_of_node(
        &self,
        node: &NodeAccess,
        api_key: &str,
        deadline: Duration,
    ) -> Result<Client, ClientError> {
        self.plaintext().client_of_node(node, api_key, deadline).await
    }

    /// A client for the operators' calls.
    ///
    /// # Errors
    /// If an address is none.
    pub fn admin(&self, deadline: Duration) -> Result<AdminClient, ClientError> {
        self.plaintext().admin(deadline)
    }

    pub(crate) fn plaintext(&self) -> Clients {
        Clients { access: self.clone(), ca_file: None, account_prefix: String::new() }
    }
}

impl Clients {
    /// As [`ClusterAccess::client`].
    pub(crate) async fn client(
        &self,
        api_key: &str,
        deadline: Duration,
    ) -> Result<Client, ClientError> {
        let mut addresses: Vec<_> = self.access.nodes.iter().map(|node| &node.endpoint).collect();
        // A balancer stands for several nodes.
        addresses.dedup();
        let config = client_config(addresses, self.ca_file.as_deref(), api_key, deadline);
        Client::connect(ClientConfig { direct: self.access.is_direct, ..config }).await
    }

    /// As [`ClusterAccess::client_of_node`].
    pub(crate) async fn client_of_node(
        &self,
        node: &NodeAccess,
        api_key: &str,
        deadline: Duration,
    ) -> Result<Client, ClientError> {
        let config = client_config([&node.endpoint], self.ca_file.as_deref(), api_key, deadline);
        Client::connect(ClientConfig { direct: false, ..config }).await
    }

    /// As [`ClusterAccess::admin`].
    pub(crate) fn admin(&self, deadline: Duration) -> Result<AdminClient, ClientError> {
        self.admin_at(&self.access.admin_endpoints, deadline)
    }

    /// An administrator's client of these addresses.
    pub(crate) fn admin_at(
        &self,
        addresses: &[String],
        deadline: Duration,
    ) -> Result<AdminClient, ClientError> {
        let ca_file = self.ca_file.as_deref();
        AdminClient::new(client_config(addresses, ca_file, &self.access.admin_key, deadline))
    }
}

/// The settings of a client of these addresses, `host:port`: over TLS if there is a CA to trust.
/// An address that has a scheme keeps it.
pub(crate) fn client_config(
    addresses: impl IntoIterator<Item = impl std::fmt::Display>,
    ca_file: Option<&Path>,
    api_key: &str,
    deadline: Duration,
) -> ClientConfig {
    let scheme = if ca_file.is_some() { "https://" } else { "" };
    let url = |it: String| if it.contains("://") { it } else { format!("{scheme}{it}") };
    ClientConfig {
        endpoints: addresses.into_iter().map(|address| url(address.to_string())).collect(),
        ca_file: ca_file.map(Path::to_owned),
        api_key: api_key.to_owned(),
        deadline,
        ..ClientConfig::default()
    }
}

/// Tries to make a key.
const KEY_TRIES: usize = 5;

/// Makes an API key for an account: its id, and the key. The answer to a retry does not show the key
/// again; such a one is revoked and another one made.
///
/// # Errors
/// If it cannot be made.
pub(crate) async fn make_key(
    admin: &AdminClient,
    account: u32,
) -> anyhow::Result<(String, String)> {
    for _ in 0..KEY_TRIES {
        let request = admin_v1::CreateApiKeyRequest { account, ..Default::default() };
        let created = admin.create_api_key(request).await.context("making a key")?;
        // None: it was revoked since.
        let Some(key) = created.key else { continue };
        if !created.api_key.is_empty() {
            return Ok((key.key_id, created.api_key));
        }
        revoke_key(admin, account, key.key_id).await?;
    }
    anyhow::bail!("no key of account {account} was shown in {KEY_TRIES} tries")
}

/// Revokes an API key.
///
/// # Errors
/// If it cannot be revoked.
pub(crate) async fn revoke_key(
    admin: &AdminClient,
    account: u32,
    key_id: String,
) -> anyhow::Result<()> {
    let request = admin_v1::RevokeApiKeyRequest {
        account,
        key_id,
        allow_unconfirmed: true,
        ..Default::default()
    };
    admin.revoke_api_key(request).await.context("revoking a key")?;
    Ok(())
}

/// Leaves the key out.
impl std::fmt::Debug for ClusterAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterAccess").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
