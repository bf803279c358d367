//! Free loopback ports.
//!
//! Ports are taken from below the range that the system deals to outgoing connections: a node that
//! is down for a while must find its port free when it comes back, whatever connected meanwhile.
//!
//! Such a port looks free, so no other cluster may pick it. Each process therefore picks from blocks of
//! its own. It locks a block by binding the UDP port with the block's first number, until it exits.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, PoisonError};

use rand::seq::SliceRandom as _;
use rand::{Rng, SeedableRng};
use tokio::net::TcpSocket;

/// Default of Linux; read from the system where that is possible.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// Lowest port that is tried.
const PORT_MIN: u16 = 15_000;
/// Ports or blocks tried, at most, for each port wanted.
const TRIES_MAX: usize = 200;
/// The ports are divided into so many blocks.
const BLOCKS: u16 = 128;
/// Blocks that a process keeps, at most. Beyond that it unlocks its oldest.
const OWN_BLOCKS_MAX: usize = 64;

static PICKER: Mutex<Picker> = Mutex::new(Picker::new());

/// The blocks of one process.
struct Picker {
    /// The oldest first.
    locks: VecDeque<UdpSocket>,
    /// The ports of the newest block that were not tried yet.
    unused: Vec<u16>,
}

impl Picker {
    const fn new() -> Self {
        Self { locks: VecDeque::new(), unused: Vec::new() }
    }

    fn pick(&mut self, count: usize) -> io::Result<Vec<SocketAddr>> {
        let end = ephemeral_port_min().max(PORT_MIN + 1_000);
        let mut picked = BTreeSet::new();
        for _ in 0..count * TRIES_MAX {
            if picked.len() == count {
                return Ok(picked.into_iter().collect());
            }
            let Some(port) = self.unused.pop() else {
                self.try_lock_block((end - PORT_MIN) / BLOCKS);
                continue;
            };
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if take(address).is_ok() {
                picked.insert(address);
            }
        }
        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("fewer than {count} free loopback ports between {PORT_MIN} and {end}"),
        ))
    }

    /// Locks a random block of `size` ports, unless a process has it.
    fn try_lock_block(&mut self, size: u16) {
        let mut rng = rand::rngs::StdRng::from_os_rng();
        let first = PORT_MIN + size * rng.random_range(0..BLOCKS);
        let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) else { return };
        if OWN_BLOCKS_MAX <= self.locks.len() {
            self.locks.pop_front();
        }
        self.locks.push_back(lock);
        self.unused = (first..first + size).collect();
        // A stopped cluster has no lock, and starts again on its ports.
        self.unused.shuffle(&mut rng);
    }
}

/// Picks `count` different loopback ports that are free now, and that no running process has picked lately.
///
/// # Errors
/// If there are not as many.
pub fn pick(count: usize) -> io::Result<Vec<SocketAddr>> {
    PICKER.lock().unwrap_or_else(PoisonError::into_inner).pick(count)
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
        let (first, second) = (pick(200).unwrap(), pick(200).unwrap());
        assert!(first.iter().all(|port| !second.contains(port)));
    }

    #[test]
    fn another_process_does_not_pick_it_either() {
        let mut pickers: Vec<Picker> = (0..40).map(|_| Picker::new()).collect();
        let ports = pickers.iter_mut().flat_map(|picker| picker.pick(7).unwrap());
        assert_eq!(ports.collect::<BTreeSet<_>>().len(), 40 * 7);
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
