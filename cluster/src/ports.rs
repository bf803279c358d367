//! Free loopback ports.
//!
//! Ports are taken from below the range that the system deals to outgoing connections: a node that
//! is down for a while must find its port free when it comes back, whatever connected meanwhile.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use rand::{Rng, SeedableRng};
use tokio::net::TcpSocket;

/// Default of Linux; read from the system where that is possible.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// Lowest port that is tried.
const PORT_MIN: u16 = 15_000;
/// Ports tried, at most, for each port wanted.
const TRIES_MAX: usize = 200;

/// Ports that this process has picked. They look free while their node is down or not started yet.
static RESERVED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Picks `count` different loopback ports that are free now, and that this process has not picked lately.
///
/// # Errors
/// If there are not as many.
pub fn pick(count: usize) -> io::Result<Vec<SocketAddr>> {
    let end = ephemeral_port_min().max(PORT_MIN + 1_000);
    let mut rng = rand::rngs::StdRng::from_os_rng();
    let mut picked = BTreeSet::new();
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    if usize::from(end - PORT_MIN) / 2 < reserved.len() {
        reserved.clear();
    }
    for _ in 0..count * TRIES_MAX {
        if picked.len() == count {
            return Ok(picked.into_iter().collect());
        }
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, rng.random_range(PORT_MIN..end)));
        if take(address).is_ok() && reserved.insert(address.port()) {
            picked.insert(address);
        }
    }
    Err(io::Error::new(
        io::ErrorKind::AddrInUse,
        format!("fewer than {count} free loopback ports between {PORT_MIN} and {end}"),
    ))
}

/// Takes an address as a listener would, but does not listen: a process that is started at this moment
/// holds a copy of the socket until it runs its program, and would keep the address from who is to
/// listen there.
fn take(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn ephemeral_port_min() -> u16 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(EPHEMERAL_PORT_MIN)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn picked_ports_differ_and_can_be_listened_on() {
        let ports = pick(30).expect("there are free ports");
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 30);
        assert!(ports.iter().all(|port| port.ip().is_loopback()));
        // Somebody else on this machine may have taken one or the other meanwhile.
        assert!(ports.iter().any(|port| TcpListener::bind(port).is_ok()));
    }

    #[test]
    fn a_port_that_nobody_listens_on_yet_is_not_picked_again() {
        let (first, second) = (pick(500).unwrap(), pick(500).unwrap());
        assert!(first.iter().all(|port| !second.contains(port)));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for its SO_REUSEADDR")]
    fn a_port_can_be_listened_on_while_a_copy_of_what_took_it_is_alive() {
        let port = pick(1).expect("there is a free port")[0];
        let _copy = take(port).expect("it is free");
        TcpListener::bind(port).expect("nobody listens there");
        let listener = TcpListener::bind(port).expect("nobody listens there any more");
        assert!(take(port).is_err(), "{listener:?} does");
    }
}
