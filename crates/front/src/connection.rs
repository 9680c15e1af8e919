//! A connection's share of its listener and of the process's file descriptors.

use std::net::IpAddr;

use meridian_service::RequestError;
use meridian_service::pool::{Holder, Permit, Pool};
use meridian_telemetry::{Door, DoorMetrics};
use parking_lot::Mutex;

use crate::Front;
use crate::access::Principal;

/// Counts a connection against its address until its first login, and then against that user.
pub struct ConnectionSlot {
    state: Mutex<State>,
    door: Door,
    metrics: DoorMetrics,
}

struct State {
    permits: Vec<Permit>,
    has_user: bool,
}

impl ConnectionSlot {
    /// Takes one unit of each pool for a new connection. Returns `None` if it must be refused.
    pub fn claim(
        front: &Front,
        door: Door,
        peer: IpAddr,
        pools: &[&Pool],
        metrics: &DoorMetrics,
    ) -> Option<Self> {
        let user = front.authenticator().anonymous(peer).map(|it| holder_of_user(&it, door));
        let holder = user.unwrap_or_else(|| holder_of_address(peer));
        let Ok(permits) = pools.iter().map(|pool| pool.try_claim(holder, 1)).collect() else {
            metrics.refused.inc();
            return None;
        };
        metrics.accepted.inc();
        metrics.connections.inc();
        let state = Mutex::new(State { permits, has_user: user.is_some() });
        Some(Self { state, door, metrics: metrics.clone() })
    }

    /// Assigns the connection to a user, unless it has one.
    ///
    /// # Errors
    /// The user has too many connections, and this one must close.
    pub fn assign(&self, user: &Principal) -> Result<(), RequestError> {
        let mut state = self.state.lock();
        if !state.has_user {
            let holder = holder_of_user(user, self.door);
            let moved = state.permits.iter_mut().try_for_each(|it| it.transfer(holder));
            moved.inspect_err(|_| _ = self.metrics.refused.inc())?;
            state.has_user = true;
        }
        Ok(())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.metrics.connections.dec();
    }
}

/// Operators share the user `default` with applications, so it has a share on each listener: a leak
/// of Redis connections does not lock out the CLI.
fn holder_of_user(user: &Principal, door: Door) -> Holder {
    Holder::of((user.name(), (!user.is_restricted()).then_some(door)))
}

/// The holder for a client that has not logged in. One host usually controls a whole IPv6 /64.
pub(crate) fn holder_of_address(peer: IpAddr) -> Holder {
    match peer.to_canonical() {
        IpAddr::V4(address) => Holder::of(address),
        IpAddr::V6(address) => Holder::of(address.to_bits() >> 64),
    }
}
