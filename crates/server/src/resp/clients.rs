//! Who is connected, for `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::blocking::{Ending, Interrupt};
use super::session::Session;
use crate::access::Principal;

/// The connections of the RESP door, as many as it has places. Written to when a connection comes,
/// goes, or changes its name or database; never on the data path.
#[derive(Debug, Default)]
pub(super) struct Clients {
    last_id: AtomicU64,
    connected: Mutex<BTreeMap<u64, Client>>,
}

/// What is shown of a connection.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) peer: SocketAddr,
    /// Where it came in.
    pub(super) here: Option<SocketAddr>,
    pub(super) since: Instant,
    /// Whether it listens to channels.
    pub(super) listens: bool,
    /// Set while a blocking command waits.
    pub(super) blocked: Option<Arc<Interrupt>>,
    /// Cancelled when it is to leave.
    pub(super) leaves: CancellationToken,
    pub(super) principal: Option<Principal>,
    pub(super) name: String,
    pub(super) library: String,
    pub(super) library_version: String,
    pub(super) database: String,
    pub(super) protocol: u8,
}

impl Client {
    pub(super) fn user(&self) -> &str {
        self.principal.as_ref().map_or(meridian_auth::DEFAULT_USER, Principal::name)
    }
}

impl Clients {
    pub(super) fn enter(&self, client: Client) -> u64 {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.connected.lock().insert(id, client);
        id
    }

    pub(super) fn leave(&self, id: u64) {
        self.connected.lock().remove(&id);
    }

    pub(super) fn change(&self, id: u64, change: impl FnOnce(&mut Client)) {
        if let Some(client) = self.connected.lock().get_mut(&id) {
            change(client);
        }
    }

    /// Records what a connection has chosen.
    pub(super) fn update(&self, session: &Session) {
        self.change(session.id, |client| {
            client.principal.clone_from(&session.principal);
            client.name.clone_from(&session.name);
            client.database = session.database.map_or(session.table.to_string(), |n| n.to_string());
            client.protocol = session.protocol.version();
        });
    }

    pub(super) fn count(&self) -> usize {
        self.connected.lock().len()
    }

    pub(super) fn count_blocked(&self) -> usize {
        self.connected.lock().values().filter(|client| client.blocked.is_some()).count()
    }

    /// Ends a client's blocking command, and returns whether it had one.
    pub(super) fn unblock(&self, id: u64, ending: Ending) -> bool {
        let blocked = self.connected.lock().get_mut(&id).and_then(|client| client.blocked.take());
        blocked.inspect(|interrupt| interrupt.end(ending)).is_some()
    }

    /// How many have ever come.
    pub(super) fn ever(&self) -> u64 {
        self.last_id.load(Ordering::Relaxed)
    }

    /// A client's address and name.
    pub(super) fn who(&self, id: u64) -> (Option<SocketAddr>, String) {
        let connected = self.connected.lock();
        let client = connected.get(&id);
        client.map_or_else(Default::default, |it| (Some(it.peer), it.name.clone()))
    }

    /// Sends clients away, once what they have asked for is answered. How many there were.
    pub(super) fn dismiss(&self, is_meant: impl Fn(u64, &Client) -> bool) -> usize {
        let mut connected = self.connected.lock();
        let before = connected.len();
        connected.retain(|id, client| {
            let meant = is_meant(*id, client);
            if meant {
                client.leaves.cancel();
            }
            !meant
        });
        before - connected.len()
    }

    /// One line for each connection, or for some of them.
    pub(super) fn list(&self, only: Option<&[u64]>) -> String {
        let mut out = String::new();
        for (id, client) in self.connected.lock().iter() {
            if only.is_some_and(|only| !only.contains(id)) {
                continue;
            }
            let Client { peer, name, library, library_version, database, protocol, .. } = client;
            let here = client.here.map_or_else(String::new, |here| here.to_string());
            let (age, user) = (client.since.elapsed().as_secs(), client.user());
            // Redis' word for those of which it does not know the last command.
            let (flags, command) = if client.listens { ("P", "subscribe") } else { ("N", "NULL") };
            let flags = if client.blocked.is_some() { "b" } else { flags };
            // Writing to a string does not fail.
            let _ = writeln!(
                out,
                "id={id} addr={peer} laddr={here} name={name} age={age} flags={flags} db={database} \
                 cmd={command} user={user} resp={protocol} lib-name={library} lib-ver={library_version}"
            );
        }
        out
    }
}
