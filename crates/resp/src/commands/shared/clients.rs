//! The registry of connections, for `CLIENT`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use meridian_front::access::Principal;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::codec::reply::Reply;

/// The connections that the kernel has established, but a listener has not accepted yet.
pub trait Backlog: Send + Sync {
    /// Accepts and registers them before it returns. It does not wait for more.
    fn accept_pending(&self);
}

/// Updated when a connection opens, closes, blocks or changes a setting.
#[derive(Debug)]
pub(crate) struct Clients {
    first_id: u64,
    opened: AtomicU64,
    connected: Mutex<BTreeMap<u64, Client>>,
    listeners: Mutex<Vec<Weak<dyn Backlog>>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) peer: SocketAddr,
    pub(crate) local: Option<SocketAddr>,
    pub(crate) since: Instant,
    pub(crate) is_subscribed: bool,
    /// Set while a blocking command waits.
    pub(crate) blocked: Option<Arc<Interrupt>>,
    /// Cancelled to close the connection.
    pub(crate) closing: CancellationToken,
    pub(crate) principal: Option<Principal>,
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) database: String,
    pub(crate) protocol: u8,
}

impl Client {
    pub(crate) fn new(
        peer: SocketAddr,
        local: Option<SocketAddr>,
        closing: CancellationToken,
    ) -> Self {
        Self {
            peer,
            local,
            since: Instant::now(),
            is_subscribed: false,
            blocked: None,
            closing,
            principal: None,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            database: "0".to_owned(),
            protocol: 2,
        }
    }

    pub(crate) fn user(&self) -> &str {
        self.principal.as_ref().map_or(meridian_auth::DEFAULT_USER, Principal::name)
    }
}

impl Clients {
    /// IDs start at a random number, so that those of different nodes do not collide. They stay
    /// below 2^53, which JavaScript and Lua hold exactly.
    pub(crate) fn new() -> Self {
        let first_id = (xxhash_rust::xxh3::xxh3_64(uuid::Uuid::now_v7().as_bytes()) >> 12) + 1;
        Self {
            first_id,
            opened: AtomicU64::new(0),
            connected: Mutex::default(),
            listeners: Mutex::default(),
        }
    }

    pub(crate) fn add_listener(&self, listener: Weak<dyn Backlog>) {
        self.listeners.lock().push(listener);
    }

    /// Registers every client whose `connect` has returned.
    pub(crate) fn accept_pending(&self) {
        self.listeners.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.accept_pending());
    }

    pub(crate) fn enter(&self, client: Client) -> u64 {
        let id = self.opened.fetch_add(1, Ordering::Relaxed) + self.first_id;
        self.connected.lock().insert(id, client);
        id
    }

    pub(crate) fn leave(&self, id: u64) {
        self.connected.lock().remove(&id);
    }

    pub(crate) fn change(&self, id: u64, change: impl FnOnce(&mut Client)) {
        if let Some(client) = self.connected.lock().get_mut(&id) {
            change(client);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.connected.lock().len()
    }

    pub(crate) fn count_blocked(&self) -> usize {
        self.connected.lock().values().filter(|client| client.blocked.is_some()).count()
    }

    /// Ends a client's blocking command, and returns whether it had one.
    pub(crate) fn unblock(&self, id: u64, ending: Ending) -> bool {
        let blocked = self.connected.lock().get_mut(&id).and_then(|client| client.blocked.take());
        blocked.inspect(|interrupt| interrupt.end(ending)).is_some()
    }

    /// The number of connections since the start.
    pub(crate) fn total(&self) -> u64 {
        self.opened.load(Ordering::Relaxed)
    }

    /// A client's address and name.
    pub(crate) fn identify(&self, id: u64) -> (Option<SocketAddr>, String) {
        let connected = self.connected.lock();
        let client = connected.get(&id);
        client.map_or_else(Default::default, |it| (Some(it.peer), it.name.clone()))
    }

    /// Closes matching connections after their pending replies, and counts them.
    pub(crate) fn dismiss(&self, matches: impl Fn(u64, &Client) -> bool) -> usize {
        let mut connected = self.connected.lock();
        let before = connected.len();
        connected.retain(|id, client| {
            let is_match = matches(*id, client);
            if is_match {
                client.closing.cancel();
            }
            !is_match
        });
        before - connected.len()
    }

    /// One line for each matching connection.
    pub(crate) fn list(&self, matches: impl Fn(u64, &Client) -> bool) -> String {
        let mut out = String::new();
        for (id, client) in self.connected.lock().iter() {
            if !matches(*id, client) {
                continue;
            }
            let Client { peer, name, library, library_version, database, protocol, .. } = client;
            let local = client.local.map_or_else(String::new, |local| local.to_string());
            let (age, user) = (client.since.elapsed().as_secs(), client.user());
            // Redis shows `NULL` for an unknown last command.
            let (flags, command) =
                if client.is_subscribed { ("P", "subscribe") } else { ("N", "NULL") };
            let flags = if client.blocked.is_some() { "b" } else { flags };
            // Writing to a string does not fail.
            let _ = writeln!(
                out,
                "id={id} addr={peer} laddr={local} name={name} age={age} flags={flags} db={database} \
                 cmd={command} user={user} resp={protocol} lib-name={library} lib-ver={library_version}"
            );
        }
        out
    }
}

/// Why a blocked command ends without an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The timeout, or `CLIENT UNBLOCK`.
    Timeout,
    /// `CLIENT UNBLOCK ... ERROR`.
    Unblocked,
    /// The connection has no room for more input, and so could not notice a disconnect.
    InputFull,
    /// The node closes the connection, but can still send a reply.
    Dismissed,
    /// The client has closed the connection.
    Disconnected,
}

/// Connects a blocking command with its connection and with `CLIENT UNBLOCK`.
#[derive(Debug, Default)]
pub(crate) struct Interrupt {
    ending: watch::Sender<Option<Ending>>,
    is_unanswered: AtomicBool,
}

impl Interrupt {
    pub(crate) fn end(&self, ending: Ending) {
        self.ending.send_if_modified(|old| {
            *old != Some(Ending::Disconnected) && old.replace(ending) != Some(ending)
        });
    }

    /// Whether the command has ended without a reply, so that no later command may run.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Ordering::Relaxed)
    }

    pub(crate) fn ending(&self) -> Option<Ending> {
        *self.ending.borrow()
    }

    pub(crate) async fn ended(&self) -> Ending {
        let ending = self.ending.subscribe().wait_for(Option::is_some).await.map(|it| *it);
        ending.ok().flatten().unwrap_or(Ending::Dismissed)
    }

    pub(crate) fn reply(&self, ending: Ending) -> Reply {
        match ending {
            Ending::Timeout => Reply::NullArray,
            Ending::Unblocked => {
                Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned())
            }
            Ending::InputFull => Reply::Error(
                "UNBLOCKED too much input is queued behind this blocking command; nothing was popped"
                    .to_owned(),
            ),
            Ending::Dismissed | Ending::Disconnected => {
                self.is_unanswered.store(true, Ordering::Relaxed);
                Reply::Silence
            }
        }
    }
}
