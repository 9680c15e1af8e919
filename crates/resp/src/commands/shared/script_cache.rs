//! The scripts that this node knows by digest.
//!
//! A client behind a load balancer loads a script at one node and calls it at another. The nodes of
//! a datacenter therefore announce loads and flushes to each other, and ask for a script that they
//! lack. These messages can be lost; the client then gets `NOSCRIPT` and loads the script again.

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_front::Front;
use meridian_script::{Digest, Source};
use meridian_service::Publication;
use meridian_telemetry::ScriptMetrics;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::sync::Notify;

/// The sharded channel of the messages. Clients cannot publish to it.
pub(crate) const SCRIPT_CHANNEL: &[u8] = b"\0meridian:scripts";

// The first byte of a message. A script follows `LOADED` and `FOUND`, and a digest `WANTED`.
const LOADED: u8 = b'L';
const FLUSHED: u8 = b'X';
const WANTED: u8 = b'W';
const FOUND: u8 = b'F';

/// The maximum size of the cache.
const MAX_BYTES: u64 = 32 << 20;

/// What a script counts towards that size besides its text.
const ENTRY_BYTES: u64 = 256;

/// A low estimate keeps the cache's shards few, so that each has room for the largest script.
const EXPECTED_SCRIPTS: usize = 128;

/// How long a call waits for another node's copy of its script.
const WAIT: Duration = Duration::from_millis(100);

/// For this long after a flush no script is fetched: the flush may not have reached every node.
const FLUSH_SPREADS: Duration = Duration::from_secs(2);

/// Only this many calls wait for one script, so that a pipeline of unknown digests fails quickly.
const MAX_WAITS: u8 = 8;

/// The number of missing scripts that are remembered.
const MAX_WANTED: usize = 1_024;

#[derive(Clone)]
struct BySize;

impl Weighter<Digest, Bytes> for BySize {
    fn weight(&self, _: &Digest, text: &Bytes) -> u64 {
        ENTRY_BYTES + text.len() as u64
    }
}

pub(crate) struct ScriptCache {
    texts: Cache<Digest, Bytes, BySize>,
    /// How many calls have waited for each missing script.
    wanted: Cache<Digest, u8>,
    added: Notify,
    flushed_at: Mutex<Option<Instant>>,
    metrics: ScriptMetrics,
}

fn announce(front: &Front, kind: u8, body: &[u8]) {
    let message = [&[kind][..], body].concat().into();
    front.publish(&Publication {
        channel: Bytes::from_static(SCRIPT_CHANNEL),
        message,
        sharded: true,
    });
}

impl ScriptCache {
    pub(crate) fn new(metrics: ScriptMetrics) -> Self {
        let texts = Cache::with_weighter(EXPECTED_SCRIPTS, MAX_BYTES, BySize);
        Self {
            texts,
            wanted: Cache::new(MAX_WANTED),
            added: Notify::new(),
            flushed_at: Mutex::default(),
            metrics,
        }
    }

    /// Adds a script to this node's cache. The error is the line for a script that does not compile.
    pub(crate) fn add(&self, text: &[u8]) -> Result<Digest, String> {
        let (source, digest) = (Source::parse(text)?, Digest::of(text));
        if self.texts.get(&digest).is_none() {
            meridian_script::check(source)?;
            self.insert(digest, text);
        }
        Ok(digest)
    }

    /// Adds a script on all nodes of the datacenter.
    pub(crate) fn load(&self, front: &Front, text: &[u8]) -> Result<Digest, String> {
        self.add(text).inspect(|_| announce(front, LOADED, text))
    }

    /// Removes all scripts on all nodes of the datacenter.
    pub(crate) fn flush(&self, front: &Front) {
        self.clear();
        announce(front, FLUSHED, b"");
    }

    pub(crate) fn has(&self, digest: &[u8]) -> bool {
        Digest::parse(digest).is_some_and(|digest| self.texts.get(&digest).is_some())
    }

    /// The text of a script, from this node or another one.
    pub(crate) async fn find(&self, front: &Front, digest: &[u8]) -> Option<Bytes> {
        let digest = Digest::parse(digest)?;
        if let Some(text) = self.texts.get(&digest) {
            return Some(text);
        }
        self.metrics.cache_misses.inc();
        if self.flushed_at.lock().is_some_and(|at| at.elapsed() < FLUSH_SPREADS) {
            return None;
        }
        let waits = self.wanted.get(&digest).unwrap_or(0);
        self.wanted.insert(digest, waits.saturating_add(1));
        announce(front, WANTED, digest.to_string().as_bytes());
        if waits >= MAX_WAITS {
            return None;
        }
        let arrival = async {
            loop {
                let added = pin!(self.added.notified());
                match self.texts.get(&digest) {
                    Some(text) => break text,
                    None => added.await,
                }
            }
        };
        Box::pin(tokio::time::timeout(WAIT, arrival)).await.ok()
    }

    fn insert(&self, digest: Digest, text: &[u8]) {
        // The copy releases the connection's buffer.
        self.texts.insert(digest, Bytes::copy_from_slice(text));
        self.wanted.remove(&digest);
        self.metrics.cache_bytes.set(self.texts.weight().cast_signed());
        self.added.notify_waiters();
    }

    fn clear(&self) {
        *self.flushed_at.lock() = Some(Instant::now());
        self.wanted.clear();
        self.texts.clear();
        self.metrics.cache_bytes.set(0);
    }

    pub(crate) fn receive(&self, front: &Front, message: &[u8]) {
        match message {
            [FLUSHED] => self.clear(),
            [WANTED, digest @ ..] => {
                if let Some(text) = Digest::parse(digest).and_then(|it| self.texts.get(&it)) {
                    announce(front, FOUND, &text);
                }
            }
            [kind @ (LOADED | FOUND), text @ ..] => {
                // An answer that arrives after a flush must not bring its script back.
                let digest = Digest::of(text);
                if *kind == LOADED || self.wanted.contains_key(&digest) {
                    self.insert(digest, text);
                }
            }
            _ => {}
        }
    }
}
