//! Which ports the nodes get, and who holds one that is taken.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How ports are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PortChoice {
    /// Fixed offsets from --base-port.
    Stable,
    /// Free ports, reused on the next start if still available.
    Auto,
}

/// Where one node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ports {
    pub(super) links: u16,
    pub(super) resp: u16,
    pub(super) rest: u16,
    pub(super) grpc: u16,
}

/// The base where none is given.
pub(super) const DEFAULT_BASE_PORT: u16 = 5_000;

/// Where free ports are looked for: below those that systems give to outgoing connections (from
/// 32,768 on Linux, from 49,152 elsewhere). A node that dials could take the port of one that has
/// not bound it yet, and a dialer could even meet itself.
const FREE_PORTS: Range<u16> = 10_240..32_768;
/// Ports between the places where two clusters begin to look.
const PORTS_A_CLUSTER: u16 = 64;

/// Distances from the base, so that a port says what it is.
const RESP: u32 = 2_000;
const REST: u32 = 3_000;
const GRPC: u32 = 4_000;

impl Ports {
    /// The ports of the node with this number, from 1.
    fn stable(base: u16, number: usize) -> Result<Self> {
        let at = |distance: u32| {
            let port = u32::try_from(number).ok().and_then(|n| n.checked_add(u32::from(base)));
            port.and_then(|port| u16::try_from(port + distance).ok()).with_context(|| {
                format!("--base-port {base} is too high: a port of node {number} exceeds 65535")
            })
        };
        Ok(Self { links: at(0)?, resp: at(RESP)?, rest: at(REST)?, grpc: at(GRPC)? })
    }

    /// Fails if another process listens on one of them.
    pub(super) fn check_free(self, node: &str) -> Result<()> {
        let is_taken = |(_, port): &(&str, u16)| TcpListener::bind(local(*port)).is_err();
        let found = self.every().into_iter().find(is_taken);
        found.map_or(Ok(()), |(what, port)| Err(taken(node, what, port)))
    }

    pub(super) fn every(self) -> [(&'static str, u16); 4] {
        let Self { links, resp, rest, grpc } = self;
        [("internode", links), ("RESP", resp), ("REST", rest), ("gRPC", grpc)]
    }
}

/// Loopback, where all of a development cluster lives.
pub(super) fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Ports for every node, all free at this moment. `before` are those of the last start.
pub(super) fn choose(
    choice: PortChoice,
    base: u16,
    names: &[String],
    before: &BTreeMap<String, Ports>,
) -> Result<BTreeMap<String, Ports>> {
    if choice == PortChoice::Auto {
        return free(std::process::id(), names, before);
    }
    let mut chosen = BTreeMap::new();
    for (name, number) in names.iter().zip(1..) {
        let ports = Ports::stable(base, number)?;
        ports.check_free(name)?;
        chosen.insert(name.clone(), ports);
    }
    Ok(chosen)
}

fn taken(node: &str, what: &str, port: u16) -> anyhow::Error {
    let holder = holder(port).unwrap_or_else(|| "another process".to_owned());
    anyhow!(
        "port {port} ({what} of {node}) is in use by {holder}; stop that process, or use --ports \
         auto or --base-port N"
    )
}

/// The ports to look at, in order. Clusters that start at the same time begin at places of their
/// own, so that none takes what another has found free and not bound yet.
fn candidates(pid: u32) -> impl Iterator<Item = u16> {
    let ports = FREE_PORTS.end - FREE_PORTS.start;
    let places = u32::from(ports / PORTS_A_CLUSTER);
    let place = u16::try_from(pid % places).unwrap_or(0);
    let first = FREE_PORTS.start + place * PORTS_A_CLUSTER;
    (first..FREE_PORTS.end).chain(FREE_PORTS.start..first)
}

/// Binds a port, and reserves its block until this process ends. Otherwise another cluster would
/// take the ports of a node that is down. Nodes do not use UDP, so a UDP socket is the lock.
fn reserve(port: u16) -> std::io::Result<TcpListener> {
    static BLOCKS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());
    let block = port - port % PORTS_A_CLUSTER;
    if let Entry::Vacant(entry) = BLOCKS.lock().entry(block) {
        entry.insert(UdpSocket::bind(local(block))?);
    }
    TcpListener::bind(local(port))
}

fn free(
    pid: u32,
    names: &[String],
    before: &BTreeMap<String, Ports>,
) -> Result<BTreeMap<String, Ports>> {
    // All are held until the last one is found, so that none is given twice.
    let mut held = Vec::new();
    let known = names.iter().map(|name| before.get(name).copied()).collect::<Option<Vec<_>>>();
    if let Some(known) = known {
        let ports = known.iter().flat_map(|ports| ports.every());
        if ports
            .map(|(_, port)| reserve(port))
            .all(|bound| bound.map(|listener| held.push(listener)).is_ok())
        {
            return Ok(names.iter().cloned().zip(known).collect());
        }
    }
    let mut candidates = candidates(pid);
    let mut next = || -> Result<u16> {
        let bound = candidates.find_map(|port| reserve(port).ok());
        let listener = bound.with_context(|| format!("no free port in {FREE_PORTS:?}"))?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        Ok(port)
    };
    let mut chosen = BTreeMap::new();
    for name in names {
        let ports = Ports { links: next()?, resp: next()?, rest: next()?, grpc: next()? };
        if chosen.insert(name.clone(), ports).is_some() {
            bail!("duplicate node name {name}");
        }
    }
    Ok(chosen)
}

/// The process that listens on a port, if it is visible to this one.
#[cfg(target_os = "linux")]
fn holder(port: u16) -> Option<String> {
    use procfs::net::{TcpState, tcp, tcp6};
    use procfs::process::{FDTarget, all_processes};

    let mut sockets = [tcp(), tcp6()].into_iter().flatten().flatten();
    let socket = sockets.find(|it| it.state == TcpState::Listen && it.local_address.port() == port);
    let target = FDTarget::Socket(socket?.inode);
    let mut processes = all_processes().ok()?.flatten();
    let process = processes
        .find(|it| it.fd().into_iter().flatten().flatten().any(|fd| fd.target == target))?;
    Some(format!("{} (pid {})", process.stat().ok()?.comm, process.pid))
}

#[cfg(not(target_os = "linux"))]
fn holder(_port: u16) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(n: usize) -> Vec<String> {
        (1..=n).map(|n| format!("us-{n}")).collect()
    }

    #[test]
    fn stable_ports_say_what_they_are() {
        let ports = Ports::stable(5_000, 3).unwrap();
        assert_eq!(ports, Ports { links: 5_003, resp: 7_003, rest: 8_003, grpc: 9_003 });
        assert!(Ports::stable(60_000, 2_000).is_err());
    }

    #[test]
    fn free_ports_are_distinct_and_come_again() {
        // Other tests of this process look for ports as well, from its own place on.
        let free = |before: &_| free(std::process::id().wrapping_add(100), &names(9), before);
        let first = free(&BTreeMap::new()).unwrap();
        let mut all: Vec<u16> = first.values().flat_map(|p| p.every().map(|(_, n)| n)).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 36);
        assert!(all.iter().all(|port| FREE_PORTS.contains(port)));
        assert_eq!(free(&first).unwrap(), first);
        let _taken = TcpListener::bind(local(first["us-4"].rest)).unwrap();
        let again = free(&first).unwrap();
        assert!(again.values().all(|p| p.rest != first["us-4"].rest));
    }

    #[test]
    fn every_port_is_looked_at_once_from_a_place_of_its_own() {
        for pid in [0, 1, 351, 352, u32::MAX] {
            let mut all: Vec<u16> = candidates(pid).collect();
            let next = candidates(pid.wrapping_add(1)).next();
            assert_ne!(all.first().copied(), next);
            all.sort_unstable();
            assert!(all.iter().copied().eq(FREE_PORTS));
        }
    }

    #[test]
    fn clusters_do_not_share_a_block_even_if_no_node_listens() {
        let pid = std::process::id().wrapping_add(200);
        let theirs = candidates(pid).next().unwrap();
        // If this fails, a real cluster holds the block.
        let other = UdpSocket::bind(local(theirs));
        let port = free(pid, &names(1), &BTreeMap::new()).unwrap()["us-1"].links;
        let ours = port - port % PORTS_A_CLUSTER;
        assert!(other.is_err() || ours != theirs);
        assert!(UdpSocket::bind(local(ours)).is_err());
    }

    #[test]
    fn a_taken_port_names_its_holder() {
        let listener = TcpListener::bind(local(0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let text = taken("us-1", "RESP", port).to_string();
        assert!(text.starts_with(&format!("port {port} (RESP of us-1) is in use by ")), "{text}");
        if cfg!(target_os = "linux") {
            assert!(text.contains(&format!("(pid {})", std::process::id())), "{text}");
        }
    }
}
