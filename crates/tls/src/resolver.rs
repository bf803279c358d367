//! Resolves the names of peers, and keeps their addresses for when DNS fails.
//!
//! Every connection asks for a lookup, so a peer that has moved is found. If the lookup fails or is
//! late, the connection uses the last answer and the address that last worked. A late answer serves
//! the next connection.
//!
//! Invariant: one task runs all lookups of a name, one at a time. A lookup holds a thread, and cannot
//! be cancelled.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::channel;

/// How long a lookup may delay a connection to a known address.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// How much longer it may take before it is reported. A silent first name server costs 5 s.
const HUNG_AFTER: Duration = Duration::from_secs(8);
/// How soon a failed lookup is repeated unasked, so that the report ends when DNS is back.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// After so many retries that no connection has asked for, the name may be that of a removed node.
const RETRIES_MAX: u32 = 720;
/// At so many names, those that no channel uses are forgotten.
const NAMES_MAX: usize = 4_096;

pub(crate) type Resolving<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;
type LookUp = Arc<dyn Fn(String) -> Resolving<Vec<SocketAddr>> + Send + Sync>;
type OnChange = fn(&str, Option<&str>);

/// Resolves names (`host:port`), and remembers their addresses.
pub struct Resolver {
    look_up: LookUp,
    on_change: OnChange,
    names: Mutex<BTreeMap<String, Arc<PeerName>>>,
}

impl Resolver {
    /// Uses the system's resolver. `on_change` gets a name with the error when it stops resolving, and
    /// with `None` when it resolves again.
    pub fn new(on_change: fn(&str, Option<&str>)) -> Self {
        Self { look_up: Arc::new(system_lookup), on_change, names: Mutex::default() }
    }

    /// The addresses to dial for a name.
    ///
    /// # Errors
    /// If the lookup fails, and none has succeeded before.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        self.name(name).resolve().await
    }

    /// The names whose last lookup has failed or hangs, sorted.
    pub fn unresolved(&self) -> Vec<String> {
        let names = self.names.lock();
        let failed = names.iter().filter(|(_, known)| known.state.borrow().error.is_some());
        failed.map(|(name, _)| name.clone()).collect()
    }

    /// A channel without TLS, which connects when it is used.
    pub fn plaintext_channel(&self, endpoint: Endpoint) -> Channel {
        let handshake = |stream: BufReader<TcpStream>| std::future::ready(Ok(stream.into_inner()));
        channel::lazy(endpoint, Some(self), handshake, |_| {})
    }

    pub(crate) fn name(&self, name: &str) -> Arc<PeerName> {
        let mut names = self.names.lock();
        if let Some(known) = names.get(name) {
            return Arc::clone(known);
        }
        if NAMES_MAX <= names.len() {
            names.retain(|_, it| 1 < Arc::strong_count(it) || it.state.borrow().is_pending);
        }
        let state = watch::Sender::new(LookupState::default());
        let lookups =
            run_lookups(name.to_owned(), state.clone(), Arc::clone(&self.look_up), self.on_change);
        let known = Arc::new(PeerName { state, task: tokio::spawn(lookups) });
        names.insert(name.to_owned(), Arc::clone(&known));
        known
    }
}

fn system_lookup(name: String) -> Resolving<Vec<SocketAddr>> {
    Box::pin(async move { tokio::net::lookup_host(name).await.map(Vec::from_iter) })
}

/// One name, and the task that looks it up.
pub(crate) struct PeerName {
    state: watch::Sender<LookupState>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct LookupState {
    /// The result of the last lookup that succeeded.
    answer: Vec<SocketAddr>,
    /// The address of the last connection.
    connected: Option<SocketAddr>,
    /// Why the name does not resolve now.
    error: Option<String>,
    /// The number of lookups that have ended.
    finished: u64,
    /// A lookup is wanted or running.
    is_pending: bool,
    /// It has run for [`LATE_AFTER`].
    is_late: bool,
}

impl PeerName {
    pub(crate) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut before = 0;
        self.state.send_modify(|state| (before, state.is_pending) = (state.finished, true));
        let is_ready = move |state: &LookupState| {
            before < state.finished
                || state.is_late && (!state.answer.is_empty() || state.error.is_some())
        };
        let mut changes = self.state.subscribe();
        let state = changes.wait_for(is_ready).await.map_err(io::Error::other)?;
        let mut addresses = state.answer.clone();
        if state.is_late || state.error.is_some() {
            addresses.extend(state.connected.filter(|at| !state.answer.contains(at)));
        }
        match state.error.clone() {
            Some(error) if addresses.is_empty() => Err(io::Error::other(error)),
            Some(_) | None => Ok(addresses),
        }
    }

    pub(crate) fn note_connected(&self, address: SocketAddr) {
        self.state.send_modify(|state| state.connected = Some(address));
    }
}

impl Drop for PeerName {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run_lookups(
    name: String,
    state: watch::Sender<LookupState>,
    look_up: LookUp,
    on_change: OnChange,
) {
    let has_failed = || state.borrow().error.is_some();
    let set_error = |error: Option<String>| {
        if has_failed() != error.is_some() {
            on_change(&name, error.as_deref());
        }
        state.send_modify(|state| state.error = error);
    };
    let mut retries = 0;
    loop {
        if has_failed() && retries < RETRIES_MAX {
            let is_wanted = timeout(RETRY_INTERVAL, until_wanted(&state)).await.is_ok();
            retries = if is_wanted { 0 } else { retries + 1 };
            state.send_modify(|state| state.is_pending = true);
        } else {
            state.send_modify(|state| state.error = None);
            until_wanted(&state).await;
            retries = 0;
        }
        let mut lookup = look_up(name.clone());
        let mut in_time = timeout(LATE_AFTER, &mut lookup).await;
        if in_time.is_err() {
            state.send_modify(|state| state.is_late = true);
            in_time = timeout(HUNG_AFTER, &mut lookup).await;
        }
        let answer = if let Ok(answer) = in_time {
            answer
        } else {
            set_error(Some("the lookup gets no response".to_owned()));
            lookup.await
        };
        set_error(answer.as_ref().err().map(ToString::to_string));
        state.send_modify(|state| {
            if let Ok(answer) = answer {
                state.answer = answer;
            }
            state.finished += 1;
            (state.is_pending, state.is_late) = (false, false);
        });
    }
}

async fn until_wanted(state: &watch::Sender<LookupState>) {
    let mut changes = state.subscribe();
    drop(changes.wait_for(|state| state.is_pending).await);
}

#[cfg(test)]
mod tests;
