//! A resolver whose lookups the test answers.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tower::ServiceExt as _;

use super::*;

const NAME: &str = "peer.invalid:1";

/// Each lookup takes the next answer, and hangs until there is one. `None` is a failure.
fn scripted(on_change: OnChange) -> (Resolver, mpsc::UnboundedSender<Option<SocketAddr>>) {
    let (answers, queue) = mpsc::unbounded_channel::<Option<SocketAddr>>();
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let look_up = move |_: String| -> Resolving<Vec<SocketAddr>> {
        let mut queue = Arc::clone(&queue).try_lock_owned().expect("one lookup at a time");
        Box::pin(async move {
            let answer = queue.recv().await.flatten();
            answer.map(|at| vec![at]).ok_or_else(|| io::Error::other("no such name"))
        })
    };
    (Resolver { look_up: Arc::new(look_up), on_change, names: Mutex::default() }, answers)
}

fn at(host: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, host], 1))
}

async fn call(resolver: &Resolver, port: u16) -> tonic::transport::Error {
    let endpoint = Endpoint::from_shared(format!("http://peer.invalid:{port}")).unwrap();
    resolver.plaintext_channel(endpoint).oneshot(Request::new(Body::empty())).await.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_reported_once_and_ends_without_another_connection() {
    static CHANGES: AtomicUsize = AtomicUsize::new(0);
    let (resolver, answers) = scripted(|_, _| {
        CHANGES.fetch_add(1, Ordering::Relaxed);
    });
    for _ in 0..3 {
        answers.send(None).unwrap();
        resolver.resolve(NAME).await.unwrap_err();
    }
    assert_eq!(resolver.unresolved(), [NAME]);
    answers.send(Some(at(1))).unwrap();
    tokio::time::sleep(2 * RETRY_INTERVAL).await;
    assert!(resolver.unresolved().is_empty());
    assert_eq!(CHANGES.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_hung_lookup_is_shared_and_its_late_answer_is_used() {
    let (resolver, answers) = scripted(|_, _| {});
    answers.send(Some(at(1))).unwrap();
    for _ in 0..5 {
        let found = timeout(2 * LATE_AFTER, resolver.resolve(NAME)).await;
        assert_eq!(found.unwrap().unwrap(), [at(1)]);
    }
    assert!(resolver.unresolved().is_empty());
    tokio::time::sleep(2 * HUNG_AFTER).await;
    assert_eq!(resolver.unresolved(), [NAME]);
    answers.send(Some(at(2))).unwrap();
    tokio::time::sleep(LATE_AFTER).await;
    assert_eq!(resolver.resolve(NAME).await.unwrap(), [at(2)]);
}

#[tokio::test(start_paused = true)]
async fn the_address_that_worked_is_dialed_only_while_lookups_fail() {
    let (resolver, answers) = scripted(|_, _| {});
    resolver.name(NAME).note_connected(at(1));
    answers.send(Some(at(2))).unwrap();
    assert_eq!(resolver.resolve(NAME).await.unwrap(), [at(2)]);
    answers.send(None).unwrap();
    assert_eq!(resolver.resolve(NAME).await.unwrap(), [at(2), at(1)]);
}

#[tokio::test]
async fn only_unused_names_are_forgotten() {
    let (resolver, _answers) = scripted(|_, _| {});
    let used = resolver.name(NAME);
    for number in 0..NAMES_MAX {
        resolver.name(&format!("{number}.invalid:1"));
    }
    assert_eq!(resolver.names.lock().len(), 2);
    assert!(Arc::ptr_eq(&used, &resolver.name(NAME)));
}

#[tokio::test]
async fn a_new_channel_connects_while_lookups_fail_or_hang() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (resolver, answers) = scripted(|_, _| {});
    answers.send(Some(address)).unwrap();
    answers.send(None).unwrap();
    for _ in 0..3 {
        tokio::select! {
            accepted = listener.accept() => drop(accepted.unwrap()),
            error = call(&resolver, address.port()) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
async fn a_refusal_is_among_the_sources_of_the_error() {
    // The socket holds the port, and does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = socket.local_addr().unwrap();
    let (resolver, answers) = scripted(|_, _| {});
    for answer in [Some(address), None] {
        answers.send(answer).unwrap();
        let error = call(&resolver, address.port()).await;
        let mut sources = std::iter::successors(error.source(), |&source| source.source());
        let cause = sources.find_map(|source| source.downcast_ref::<io::Error>());
        assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::ConnectionRefused));
    }
}
