//! A cached row, its order among other versions, and its bytes.
//!
//! The bytes are a MAC (16), the time of the read (8), the length of the context (4), the context
//! and the row. Entries are disposable: a new format changes [`KEY_PURPOSE`], and with it all names.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use meridian_crdt::{Context, Row};
use meridian_types::{ConflictPolicy, Hlc, Millis};

const KEY_PURPOSE: &str = "meridian L2 cache, format 1";

/// The length of the MAC. It differs between entries, so it also identifies one.
pub(crate) const MAC_BYTES: usize = 16;

const HEADER_BYTES: usize = MAC_BYTES + 8 + 4;

/// A row as a read returned it. Its version is the row's digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The row, including tombstones and expired values. It is empty for a key that is absent.
    pub row: Row,
    /// The causal context of that read.
    pub reader: Context,
    /// The wall-clock time at which the read began.
    pub read_at: Millis,
}

impl Entry {
    /// Whether the row was read less than `bound` ago. An entry from a clock that is further ahead
    /// than that does not count as fresh.
    #[must_use]
    pub fn is_within(&self, bound: Duration, now: Millis) -> bool {
        u128::from(now.0.abs_diff(self.read_at.0)) < bound.as_millis()
    }

    /// Whether this version has, or has replaced, every write of `other`.
    pub(crate) fn includes(&self, other: &Self, policy: ConflictPolicy) -> bool {
        other.row.entries().iter().all(|entry| self.reader.contains(entry.dot))
            || policy == ConflictPolicy::Lww && self.stamps() >= other.stamps()
    }

    /// The timestamp of the value, then that of the last change of its expiry.
    fn stamps(&self) -> (Option<Hlc>, Option<Hlc>) {
        let entries = || self.row.entries().iter();
        let value = entries().filter(|entry| !entry.is_renewal()).map(|entry| entry.stamp).max();
        (value, entries().map(|entry| entry.stamp).max())
    }

    /// `ttl`, or less if all values expire earlier.
    pub(crate) fn lifetime(&self, ttl: Duration) -> Duration {
        let row = self.row.renewed();
        let left = |expires: Millis| Duration::from_millis(expires.since(self.read_at));
        let values = row.live(self.read_at).map(|value| value.expires.map_or(ttl, left));
        values.max().unwrap_or(ttl).min(ttl)
    }

    /// The size of its values.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.row.entries().iter().filter_map(|entry| entry.value.as_ref()).map(Bytes::len).sum()
    }
}

/// Names and authenticates entries with keys that only the cluster knows.
pub(crate) struct Sealer {
    names: [u8; 32],
    contents: [u8; 32],
}

impl Sealer {
    /// Nodes share entries if they have the same `secret` and `scope`.
    pub(crate) fn new(secret: &[u8], scope: &str) -> Self {
        let root = blake3::derive_key(KEY_PURPOSE, secret);
        let key = |purpose: u8| {
            let mut hasher = blake3::Hasher::new_keyed(&root);
            *hasher.update(&[purpose]).update(scope.as_bytes()).finalize().as_bytes()
        };
        Self { names: key(0), contents: key(1) }
    }

    /// The name of a key's entry. It is a hash, because Memcached limits keys to 250 printable bytes.
    pub(crate) fn name(&self, namespace: u128, key: &[u8]) -> String {
        let mut hasher = blake3::Hasher::new_keyed(&self.names);
        let hash = hasher.update(&namespace.to_be_bytes()).update(key).finalize();
        format!("meridian:{}", &hash.to_hex()[..40])
    }

    pub(crate) fn seal(&self, name: &str, entry: &Entry) -> Vec<u8> {
        let context = entry.reader.to_bytes();
        let mut out = Vec::with_capacity(HEADER_BYTES + context.len() + entry.value_bytes() + 64);
        out.put_bytes(0, MAC_BYTES);
        out.put_u64(entry.read_at.0);
        out.put_u32(u32::try_from(context.len()).unwrap_or(u32::MAX));
        out.put_slice(&context);
        entry.row.encode(&mut out);
        let (mac, body) = out.split_at_mut(MAC_BYTES);
        mac.copy_from_slice(&self.mac(name, body).to_be_bytes());
        out
    }

    /// `None` unless [`Self::seal`] made these bytes for this name.
    pub(crate) fn open(&self, name: &str, mut bytes: Bytes) -> Option<Entry> {
        if bytes.len() < HEADER_BYTES || bytes.get_u128() != self.mac(name, &bytes) {
            return None;
        }
        let read_at = Millis(bytes.get_u64());
        let context_bytes = usize::try_from(bytes.get_u32()).ok()?;
        let reader = Context::from_bytes(bytes.get(..context_bytes)?).ok()?;
        let row = Row::from_bytes(&bytes.slice(context_bytes..)).ok()?;
        Some(Entry { row, reader, read_at })
    }

    fn mac(&self, name: &str, body: &[u8]) -> u128 {
        let mut mac = [0; MAC_BYTES];
        let mut hasher = blake3::Hasher::new_keyed(&self.contents);
        hasher.update(name.as_bytes()).update(body).finalize_xof().fill(&mut mac);
        u128::from_be_bytes(mac)
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter)
    }

    /// A read at time 1000 that found one value, and has also seen the writes in `replaced`.
    fn entry(counter: u64, replaced: &[u64], expires: Option<u64>) -> Entry {
        let (stamp, expires, value) = (Hlc(counter), expires.map(Millis), Some("value".into()));
        let written = meridian_crdt::Entry { dot: dot(counter), stamp, expires, value };
        let mut reader = Context::default();
        for seen in replaced.iter().chain([&counter]) {
            reader.insert(dot(*seen));
        }
        Entry { row: Row::new([written], Context::default()), reader, read_at: Millis(1_000) }
    }

    #[test]
    fn only_the_sealed_bytes_open_and_only_under_their_name() {
        let (sealer, entry) = (Sealer::new(b"secret", "us"), entry(2, &[1], Some(5_000)));
        let name = sealer.name(7, b"key");
        let sealed = Bytes::from(sealer.seal(&name, &entry));
        assert_eq!(sealer.open(&name, sealed.clone()), Some(entry));
        for at in 0..sealed.len() {
            let mut flipped = sealed.to_vec();
            flipped[at] ^= 1;
            assert_eq!(sealer.open(&name, flipped.into()), None, "byte {at}");
            assert_eq!(sealer.open(&name, sealed.slice(..at)), None, "length {at}");
        }
        assert_eq!(sealer.open(&sealer.name(7, b"other"), sealed.clone()), None);
        assert_eq!(sealer.open(&sealer.name(8, b"key"), sealed.clone()), None);
        assert_eq!(Sealer::new(b"secret", "eu").open(&name, sealed.clone()), None);
        assert_eq!(Sealer::new(b"other", "us").open(&name, sealed), None);
    }

    #[test]
    fn versions_are_ordered_by_causality_and_on_lww_tables_by_timestamp() {
        use ConflictPolicy::{Lww, Siblings};
        let (old, new, concurrent) =
            (entry(1, &[], None), entry(2, &[1], None), entry(3, &[], None));
        let absent = Entry { row: Row::default(), reader: Context::default(), ..old.clone() };
        let collected = Entry { row: Row::default(), ..new.clone() };
        for policy in [Lww, Siblings] {
            assert!(new.includes(&old, policy) && !old.includes(&new, policy));
            assert!(old.includes(&absent, policy) && !absent.includes(&old, policy));
            assert!(collected.includes(&new, policy));
            assert!(!new.includes(&concurrent, policy));
            assert_eq!(concurrent.includes(&new, policy), policy == Lww);
        }
    }

    #[test]
    fn an_entry_ends_with_its_value_and_is_fresh_within_the_bound() {
        let ttl = Duration::from_secs(60);
        assert_eq!(entry(1, &[], None).lifetime(ttl), ttl);
        assert_eq!(entry(1, &[], Some(3_000)).lifetime(ttl), Duration::from_secs(2));
        assert_eq!(entry(1, &[], Some(900_000)).lifetime(ttl), ttl);
        let is_fresh = |now| entry(1, &[], None).is_within(Duration::from_millis(100), Millis(now));
        assert_eq!([900, 901, 1_099, 1_100].map(is_fresh), [false, true, true, false]);
    }
}
