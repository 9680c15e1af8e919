//! The cluster protocol: the newest internode protocol that every member is known to speak.
//!
//! It is a ratchet. A node raises it once all its links have negotiated a newer version, stores it,
//! and never lowers it, so a feature stays on after a restart and while a peer is down.

use std::sync::atomic::{AtomicU32, Ordering};

use meridian_store::{Store, StoreError};
use meridian_transport::{LinkState, PeerState};
use meridian_wire::replica::{OLDEST_PROTOCOL, PROTOCOL};

use super::{ClusterView, Peer};

/// This node's value of the cluster protocol.
pub(crate) struct ClusterProtocol {
    reached: AtomicU32,
    /// The newest version of this build.
    newest: u32,
}

impl ClusterProtocol {
    pub(crate) fn open(store: &Store) -> Result<Self, StoreError> {
        Self::load(OLDEST_PROTOCOL, PROTOCOL, |version| store.has_cluster_protocol(version))
    }

    /// `oldest` needs no record, because the handshake refuses older peers.
    fn load<E>(
        oldest: u32,
        newest: u32,
        is_stored: impl Fn(u32) -> Result<bool, E>,
    ) -> Result<Self, E> {
        let mut reached = newest;
        while reached > oldest && !is_stored(reached)? {
            reached -= 1;
        }
        Ok(Self { reached: AtomicU32::new(reached), newest })
    }

    pub(crate) fn get(&self) -> u32 {
        self.reached.load(Ordering::Acquire)
    }

    /// `peers` has the version of every other member, or `None` for one without a link.
    fn advance<E>(
        &self,
        peers: impl IntoIterator<Item = Option<u32>>,
        store: impl FnOnce(u32) -> Result<(), E>,
    ) -> Result<(), E> {
        let common =
            peers.into_iter().try_fold(self.newest, |common, peer| Some(common.min(peer?)));
        if let Some(version) = common.filter(|version| *version > self.get()) {
            store(version)?;
            self.reached.fetch_max(version, Ordering::Release);
            tracing::info!(version, "every node speaks a newer internode protocol");
        }
        Ok(())
    }
}

impl ClusterView {
    pub(crate) fn protocol(&self) -> u32 {
        self.protocol.get()
    }

    /// Whether every member speaks this internode protocol. Once true, it stays true.
    pub(crate) fn all_speak(&self, version: u32) -> bool {
        self.protocol.get() >= version
    }

    /// Raises the cluster protocol as far as the links allow. Blocks while it stores a new value.
    pub(crate) fn advance_protocol(&self, links: &[PeerState]) -> Result<(), StoreError> {
        let version_of = |peer: &Peer| {
            links.iter().find(|link| link.id == peer.id && link.state != LinkState::Down)?.protocol
        };
        self.protocol.advance(self.others().map(version_of), |version| {
            self.store.record_cluster_protocol(version)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose build speaks versions 4 to 6.
    fn start(stored: &[u32]) -> ClusterProtocol {
        ClusterProtocol::load(4, 6, |version| Ok::<_, ()>(stored.contains(&version))).unwrap()
    }

    #[test]
    fn it_waits_for_every_peer_and_never_falls() {
        let (protocol, mut stored) = (start(&[3]), vec![3]);
        for (peers, expected) in [
            ([Some(6), None], 4),
            ([Some(6), Some(4)], 4),
            ([Some(6), Some(5)], 5),
            ([None, None], 5),
            ([Some(4), Some(5)], 5),
            ([Some(6), Some(6)], 6),
            ([Some(6), Some(6)], 6),
        ] {
            let store = |version| {
                stored.push(version);
                Ok::<_, ()>(())
            };
            protocol.advance(peers, store).unwrap();
            assert_eq!(protocol.get(), expected, "{peers:?}");
            assert_eq!(start(&stored).get(), expected, "after a restart with {stored:?}");
        }
        assert_eq!(stored, [3, 5, 6]);
    }

    #[test]
    fn a_single_node_reaches_its_own_version_once_that_is_stored() {
        let protocol = start(&[]);
        assert_eq!((protocol.advance([], |_| Err(())), protocol.get()), (Err(()), 4));
        assert_eq!((protocol.advance([], |_| Ok::<_, ()>(())), protocol.get()), (Ok(()), 6));
    }
}
