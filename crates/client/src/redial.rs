//! Replaces a silent connection to an address that may stand for many nodes.
//!
//! A balancer hands each connection to one node, and may go on choosing a frozen one. So a try that
//! waits sends a health check over its connection, and then over a few new ones. The first connection
//! to answer is used from then on. Invariant: a connection is replaced only by one that has answered,
//! and never while a slow transfer moves on it.
//!
//! Not here: leaving an address for another one (`transport`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_tls::Connector;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;

use crate::RetryConfig;
use crate::cluster::{Channel, ClusterChoice};
use crate::connection::Connection;
use crate::download::Downloads;
use crate::link::Link;

/// New connections in one check, at most.
const DIALS_MAX: u32 = 4;
/// Each connection of a check has this part of the keepalive interval before the next is made.
pub(crate) const DIAL_SHARE: u32 = 8;

/// Makes connections to one address.
pub(crate) struct Dialer {
    pub(crate) address: Arc<str>,
    pub(crate) endpoint: Endpoint,
    /// `None` for plaintext.
    pub(crate) tls: Option<Connector>,
    pub(crate) choice: Arc<ClusterChoice>,
    pub(crate) downloads: Arc<Downloads>,
    pub(crate) config: RetryConfig,
    /// A connection must outlive the runtime of the call that has asked for it.
    pub(crate) runtime: Handle,
    /// Whether the client was given only this address. Otherwise a call goes on at another one.
    pub(crate) is_only_endpoint: bool,
}

/// Holds the connection that new tries use.
pub(crate) struct ConnectionSlot {
    dialer: Arc<Dialer>,
    current: RwLock<Arc<Connection>>,
    /// When the last check ended; held during a check.
    checked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Dialer {
    fn dial(&self) -> Arc<Connection> {
        let _entered = self.runtime.enter();
        let inner = match &self.tls {
            Some(tls) => tls.channel(self.endpoint.clone()),
            None => self.endpoint.connect_lazy(),
        };
        let (address, choice) = (Arc::clone(&self.address), Arc::clone(&self.choice));
        let link = Link::new(&self.config, Arc::clone(&self.downloads));
        Arc::new(Connection::new(Channel { inner, address, choice }, link))
    }

    /// The connection of this turn in a check, if it answers. Turn 0 is that of `old`.
    async fn probe(&self, old: &Arc<Connection>, turn: u32) -> Option<Arc<Connection>> {
        sleep(self.config.keepalive / DIAL_SHARE * turn).await;
        let connection = if turn == 0 { Arc::clone(old) } else { self.dial() };
        let has_answered = connection.answers().await;
        has_answered.then_some(connection)
    }
}

impl ConnectionSlot {
    pub(crate) fn new(dialer: Arc<Dialer>) -> Self {
        let current = RwLock::new(dialer.dial());
        Self { dialer, current, checked_at: tokio::sync::Mutex::default() }
    }

    pub(crate) fn get(&self) -> Arc<Connection> {
        Arc::clone(&self.current.read())
    }

    /// Checks `used` after each `interval`, and returns when another connection has taken its place.
    pub(crate) async fn replaced(&self, used: &Arc<Connection>, interval: Duration) {
        if !self.dialer.is_only_endpoint {
            return std::future::pending().await;
        }
        loop {
            sleep(interval).await;
            // Boxed, because few tries get this far.
            Box::pin(self.check(used, interval)).await;
            if !Arc::ptr_eq(used, &self.get()) {
                return;
            }
        }
    }

    /// Concurrent tries share one check in each `interval`.
    async fn check(&self, used: &Arc<Connection>, interval: Duration) {
        let mut checked_at = self.checked_at.lock().await;
        let is_recent = checked_at.is_some_and(|at| at.elapsed() < interval);
        if is_recent || used.link.is_moving() || !Arc::ptr_eq(used, &self.get()) {
            return;
        }
        let mut probes = FuturesUnordered::new();
        for turn in 0..=DIALS_MAX {
            probes.push(self.dialer.probe(used, turn));
        }
        while let Some(answered) = probes.next().await {
            let Some(connection) = answered else { continue };
            if !used.link.is_moving() {
                *self.current.write() = connection;
            }
            break;
        }
        *checked_at = Some(Instant::now());
    }
}
