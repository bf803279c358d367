//! Decides which of two processes goes on when one node's directory runs in two places.
//!
//! The one whose address is in the catalog does, and only a quorum of the catalog says so: a peer that
//! lags must not end the right one. `docs/internals/replication.md` lists the checks.
//!
//! Not here: two processes that each have a quorum (`duplicates`), asking at a peer's known address
//! (`transport::address`), remembering a refusal (`server`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::CatalogState;
use anchorhold_proto::peer_v1::PeerHello;
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::host::duplicates::{DuplicateContacts, Duplicates};
use crate::host::join::catalog_answers;
use crate::host::registry::Registry;
use crate::host::{Host, HostStart};
use crate::transport::Peers;
use crate::transport::rejection::RUNS_AT;

/// Between two looks at a registration that is not this node's.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for the catalog's current state before it registers. Its replica may be broken.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// How many of the latest former addresses are looked at.
const FORMER_MAX: usize = 3;

/// Where this node's directory has run.
pub(super) struct AddressHistory {
    /// The addresses that it has left, the latest first.
    pub(super) former: Vec<String>,
    /// The addresses that it may have given to the catalog. Any other one is a copy's.
    expected: Vec<String>,
    /// Whether `expected` is complete. It is not if the history was lost, until this node has registered.
    is_complete: AtomicBool,
    /// Whether the directory was started before. Its catalog may not show that until it has caught up.
    pub(super) has_run: bool,
    /// Whether it has moved, and had seen its new address in the catalog before this start.
    has_settled: bool,
    /// Where copies of it run now.
    pub(super) duplicates: Mutex<DuplicateContacts>,
}

impl AddressHistory {
    pub(super) fn new(start: &HostStart, registry: &Registry) -> Self {
        let catalog = registry.catalog().borrow().clone();
        let registered =
            catalog.nodes.get(&start.identity.node_id).map(|it| it.peer_address.clone());
        let own = start.peers.iter().filter(|(node, _)| *node == start.identity.node_id);
        let own: Vec<String> = own.map(|(_, address)| address.clone()).collect();
        let mut former = Vec::new();
        for address in own.iter().rev().filter(|it| **it != start.node.peer_address) {
            if former.len() < FORMER_MAX && !former.contains(address) {
                former.push(address.clone());
            }
        }
        // The catalog does not go back to what was before the first entry, which it has had.
        let since = own.iter().skip(1).position(|address| *address == own[0]);
        let expected = own.iter().skip(since.map_or(0, |index| index + 1)).cloned();
        let has_settled = !former.is_empty() && own.first() == Some(&start.node.peer_address);
        // A crash may have set its replica of the catalog back to an address that it has left for good.
        let registered = registered.filter(|it| !(has_settled && former.contains(it)));
        let expected = expected.chain(registered).chain([start.node.peer_address.clone()]);
        let is_complete = AtomicBool::new(!own.is_empty());
        let has_run = 1 < own.len();
        let (expected, duplicates) = (expected.collect(), Mutex::default());
        Self { former, expected, is_complete, has_run, has_settled, duplicates }
    }
}

/// What the checks for copies know of this node.
pub struct CopyCheck<'a>(pub &'a Host);

impl CopyCheck<'_> {
    /// Whether a crash has set the catalog back to before this node's move. The addresses in it would
    /// lead to the old machines, and the moved nodes would not find each other while those answer.
    pub fn is_before_move(&self, catalog: &CatalogState) -> bool {
        let (history, own) = (&self.0.inner.history, catalog.nodes.get(&self.0.identity().node_id));
        history.has_settled && own.is_none_or(|it| history.former.contains(&it.peer_address))
    }

    /// Where this node runs, if this process was found to be a copy of it.
    pub fn original(&self) -> tokio::sync::watch::Receiver<Option<String>> {
        self.0.peers().belonging.original.subscribe()
    }
}

/// Notes whose refusals count, before any peer is called. A directory that its catalog knows at this
/// address may have served here, so a node of a copied cluster must not end it.
pub(super) fn note_service(start: &HostStart, peers: &Peers) {
    let registered = start.peers.iter().find(|(node, _)| *node == start.identity.node_id);
    if registered.is_some_and(|(_, address)| *address == start.node.peer_address) {
        let others = start.peers.iter().filter(|(node, _)| *node != start.identity.node_id);
        *peers.belonging.served_with.lock() = Some(others.map(|(_, at)| at.clone()).collect());
    }
}

/// Keeps those addresses up to date, because nodes join and move after the start.
async fn follow_peers(host: &Host) {
    let (served_with, mut catalog) = (&host.peers().belonging.served_with, host.catalog());
    if served_with.lock().is_none() {
        return;
    }
    // Until it has caught up, the catalog may show the addresses from before a move.
    while !catalog_answers(host).await {
        tokio::time::sleep(CHECK_INTERVAL / 10).await;
    }
    loop {
        let state = Arc::clone(&catalog.borrow_and_update());
        let others = state.nodes.values().filter(|it| it.node_id != host.identity().node_id);
        *served_with.lock() = Some(others.map(|it| it.peer_address.clone()).collect());
        if catalog.changed().await.is_err() {
            return;
        }
    }
}

fn registered(host: &Host, node: NodeId) -> Option<String> {
    host.catalog().borrow().nodes.get(&node).map(|node| node.peer_address.clone())
}

/// Refuses a process because its node runs at `address`: for good, if the catalog's quorum agrees.
async fn refusal(host: &Host, node: NodeId, address: &str) -> Status {
    let is_final =
        catalog_answers(host).await && registered(host, node).as_deref() == Some(address);
    let details = if is_final { [RUNS_AT, address.as_bytes()].concat() } else { Vec::new() };
    let message = format!("node {node} runs at {address}");
    Status::with_details(Code::FailedPrecondition, message, details.into())
}

/// Takes the address that a peer announces.
///
/// # Errors
/// If the peer still answers at another one.
pub(super) async fn check_address(host: &Host, node: NodeId, address: &str) -> Result<(), Status> {
    // A peer behind a fence is refused anyway, and must hear of that at once.
    if host.peers().is_at(node, address) || host.peers().fencing.permit(node).is_err() {
        return Ok(());
    }
    match Box::pin(host.peers().move_peer(node, address)).await {
        Ok(()) => Ok(()),
        Err(known) => Err(Box::pin(refusal(host, node, &known)).await),
    }
}

/// Checks the address in a handshake, before anything else in it is believed.
///
/// # Errors
/// If its sender is a peer that runs in two places.
pub(crate) async fn check_sender(host: &Host, hello: &PeerHello) -> Result<(), Status> {
    let own = host.identity();
    if hello.cluster_id != own.cluster_id.to_be_bytes()[..] || hello.target_node_id != own.node_id.0
    {
        return Ok(());
    }
    if hello.node_id != own.node_id.0 {
        let node = NodeId(hello.node_id);
        check_address(host, node, &hello.address).await?;
        if host.peers().is_clone(hello).await {
            return Err(Box::pin(refusal(host, node, &hello.address)).await);
        }
    } else if !hello.address.is_empty() {
        // The sender has moved away from here. Its call is rejected later, for having this node's id.
        Duplicates(host).note(&hello.address);
    }
    Ok(())
}

/// Whether this node may give its address to the catalog: not if a later copy of it has registered.
pub(super) async fn may_register(host: &Host) -> bool {
    let (history, clock) = (&host.inner.history, &host.parts().seams.clock);
    let give_up = clock.monotonic() + CATCH_UP_MAX;
    while CopyCheck(host).original().borrow().is_none() {
        let is_current = catalog_answers(host).await;
        let other = registered(host, host.identity().node_id).filter(|address| {
            history.is_complete.load(Ordering::Relaxed) && !history.expected.contains(address)
        });
        match other {
            Some(address) if is_current => host.peers().belonging.note_copy(&address),
            None if is_current || give_up <= clock.monotonic() => {
                return CopyCheck(host).original().borrow().is_none();
            }
            Some(_) | None => tokio::time::sleep(CHECK_INTERVAL / 10).await,
        }
    }
    false
}

/// Keeps this node's address in the catalog, and follows those of its peers.
pub(crate) async fn keep_registered(host: Host, found: Option<String>) {
    futures::future::join(register(host.clone(), found), follow_peers(&host)).await;
}

/// Registers this node, and looks again whenever the catalog has another address for it.
async fn register(host: Host, mut found: Option<String>) {
    let mut catalog = host.catalog();
    loop {
        host.clone().found_and_announce(found.take()).await;
        host.inner.history.is_complete.store(true, Ordering::Relaxed);
        let (node, own) = (host.identity().node_id, &host.registration().peer_address);
        let is_other = |state: &Arc<CatalogState>| {
            state.nodes.get(&node).is_some_and(|it| it.peer_address != *own)
        };
        if catalog.wait_for(is_other).await.is_err() {
            return;
        }
        if !may_register(&host).await {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
