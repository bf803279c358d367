//! What a client must be told, and what it may be told.

use std::path::PathBuf;
use std::time::Duration;

use tonic::Code;

use crate::ClientError;

/// Where the cluster is, who is calling, and how patient the caller is.
#[derive(Clone)]
pub struct ClientConfig {
    /// Client addresses of some of the cluster's nodes, `host:port`, `http://host:port` or, for TLS,
    /// `https://host:port`. One that answers is enough: the others are learnt. Either all use TLS,
    /// the learnt ones included, or none does.
    pub endpoints: Vec<String>,
    /// A PEM file with the CAs to trust; unset means the system's. With it, endpoints without a scheme
    /// use TLS too. It is read again for each new connection.
    pub ca_file: Option<PathBuf>,
    /// The key: an account's `ahk_...` or a token for [`crate::Client`], the operators' `aha_...` for
    /// [`crate::AdminClient`].
    pub api_key: String,
    /// How long a call may take, retries included. At most 10 minutes.
    pub deadline: Duration,
    /// How much longer than `deadline` a call may take while a large request or response is crossing
    /// a slow link. Only progress extends a call: one to a silent node ends at `deadline`. Zero makes
    /// `deadline` strict, as `with_deadline` does.
    pub transfer_time_max: Duration,
    /// When and how calls are retried.
    pub retry: RetryConfig,
    /// HTTP/2 connections to each node. One carries about a thousand callers.
    pub connections_per_node: usize,
    /// Where the caller stands: `ZONE`, `REGION/ZONE` or `REGION/`. Reads that any replica may serve
    /// go to that zone first, then to the rest of its region.
    pub zone: Option<String>,
    /// Whether to learn routes and send requests where they are served. Without it the given
    /// endpoints are used in turn, and nodes forward.
    pub direct: bool,
    /// Whether small calls share one stream on each connection. Without it each is a gRPC call of its
    /// own, which a balancer of HTTP/2 can spread over nodes.
    pub multiplexed: bool,
    /// Seeds request ids and jitter, for tests that must repeat. Unset takes the system's
    /// randomness.
    pub seed: Option<u64>,
}

/// When and how calls are retried.
#[derive(Clone, Copy, Debug)]
pub struct RetryConfig {
    /// How long the first try may take before another node is tried. Each try that runs out of time
    /// doubles it. A search or the fetch of a feature map has half of the time that is left, if that is
    /// more; a large request has up to as much, by its size.
    pub attempt_timeout: Duration,
    /// How long a node may be silent before another one is asked as well; longer while answers
    /// usually take longer, and never longer than `attempt_timeout`. The time that a large request may
    /// take to leave is added. A node that has not answered since it last failed has a quarter of it. The
    /// first answer counts. At most one call in twenty is hedged, except away from a node that answers nothing.
    pub hedge_after: Duration,
    /// The pause after the first failure that is no matter of a single node.
    pub pause_min: Duration,
    /// The longest pause between two tries.
    pub pause_max: Duration,
    /// How long a node that failed is passed over while others are there.
    pub node_rest: Duration,
    /// How long connecting may take, and then as long again the TLS handshake.
    pub connect_timeout: Duration,
    /// A connection with requests in flight that is silent for this long is probed, and given up if
    /// it stays silent as long again. Large requests leave in pieces that take half of it each, so
    /// that a probe never waits long behind them. With only one endpoint, which may be a balancer, a try
    /// that has waited for half of it also probes new connections, and the first to answer is used.
    pub keepalive: Duration,
}

/// The one place where the client's numbers are written down.
impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            ca_file: None,
            api_key: String::new(),
            deadline: Duration::from_secs(10),
            transfer_time_max: Duration::from_secs(300),
            retry: RetryConfig::default(),
            connections_per_node: 1,
            zone: None,
            direct: true,
            multiplexed: true,
            seed: None,
        }
    }
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            attempt_timeout: Duration::from_secs(2),
            hedge_after: Duration::from_millis(200),
            pause_min: Duration::from_millis(20),
            pause_max: Duration::from_millis(250),
            node_rest: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(1),
            keepalive: Duration::from_secs(2),
        }
    }
}

impl ClientConfig {
    /// Checks what can be checked without a network.
    ///
    /// # Errors
    /// INVALID_ARGUMENT without a reason, because nothing was sent.
    pub fn validate(&self) -> Result<(), ClientError> {
        let any = |scheme| self.endpoints.iter().any(|endpoint| endpoint.starts_with(scheme));
        let all = |scheme| self.endpoints.iter().all(|endpoint| endpoint.starts_with(scheme));
        let problem = if self.endpoints.is_empty() {
            "no endpoints given"
        } else if self.api_key.is_empty() {
            "no API key given"
        } else if self.connections_per_node == 0 {
            "connections_per_node must be at least 1"
        } else if self.deadline.is_zero() || self.retry.attempt_timeout.is_zero() {
            "deadline and attempt_timeout must be greater than 0"
        } else if self.ca_file.is_some() && any("http://") {
            "a CA file is given, but an http:// endpoint does not use TLS: write https://"
        } else if self.ca_file.is_none() && any("https://") && !all("https://") {
            "only some endpoints use TLS: write https:// before all of them, or before none"
        } else {
            return Ok(());
        };
        Err(ClientError::local(Code::InvalidArgument, problem))
    }

    /// Whether connections use TLS: a CA file is given, or the endpoints begin with `https://`.
    pub fn uses_tls(&self) -> bool {
        self.ca_file.is_some() || self.endpoints.iter().any(|it| it.starts_with("https://"))
    }
}

/// Leaves the key out.
impl std::fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientConfig")
            .field("endpoints", &self.endpoints)
            .field("ca_file", &self.ca_file)
            .field("deadline", &self.deadline)
            .field("transfer_time_max", &self.transfer_time_max)
            .field("retry", &self.retry)
            .field("connections_per_node", &self.connections_per_node)
            .field("zone", &self.zone)
            .field("direct", &self.direct)
            .field("multiplexed", &self.multiplexed)
            .finish_non_exhaustive()
    }
}
