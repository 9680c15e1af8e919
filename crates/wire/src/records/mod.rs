//! The logical records of a table, which backups store (`docs/formats/backup.md`).

mod elements;

use base64::Engine;
use base64::engine::general_purpose::PAD;
use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Incarnation, Millis, NodeId};

pub use self::elements::{ElementEncoder, OpenKey, TIMELINE};

/// The version of the backup format that this build writes.
pub const FORMAT: u32 = 3;

/// Separates a key in `ExportRows` from the clock since which its changed elements are wanted, and
/// that from the key's last [head digest](HEAD_DIGEST).
pub const SINCE: char = '.';

/// The maximum number of records in one `ImportRows` request.
pub const MAX_IMPORTED: usize = 10_000;

/// The maximum number of keys in one `ExportRows` request.
pub const MAX_EXPORTED_KEYS: usize = 1_000;

/// The subkey of a record that removes something from the older layers of a backup.
pub const REMOVAL: Bytes = Bytes::from_static(&[0xff]);

/// The value of a [renewal](Record::renewal).
const RENEWAL: Bytes = Bytes::from_static(&[0xff, 0xff]);

/// The subkey of a record that ends each page of a large key that was requested with [`SINCE`]. It is
/// not stored in a layer. If all pages have the same value, the next request for the key passes it
/// back, and can then get a [renewal](Record::renewal). No saved element expires before its deadline.
pub const HEAD_DIGEST: Bytes = Bytes::from_static(&[0xff, 0xff]);

/// Occurs in the cursor of `ExportRows` only while it depends on the replicas' snapshots of a key.
pub const IN_SNAPSHOT: char = '.';

/// As the `replicas` of an export: `reachable`, but keys that may hold part of a batch are read too.
pub const SALVAGE: &str = "salvage";

/// How a manifest names an incarnation of a node.
#[must_use]
pub fn incarnation_name(node: NodeId, incarnation: Incarnation) -> String {
    format!("{}-{:016x}", node.0, incarnation.0)
}

/// Takes the place of an incarnation, with a time in milliseconds, where a replica has accepted a loss.
pub const LOSS_PREFIX: &str = "lost-";

/// One sibling of a key, or one element of a typed key. It holds no dot, clock or timestamp.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The encoded [`meridian_crdt::typed::Subkey`] on a typed table; otherwise empty.
    pub subkey: Bytes,
    /// When the sibling or the typed key expires.
    pub expires: Option<Millis>,
    /// The value. On a typed table its form depends on the subkey.
    pub value: Bytes,
}

impl Record {
    /// Starts a key whose records amend those of the older layers instead of replacing them. It is
    /// the removal of a subkey that no element has.
    #[must_use]
    pub const fn amendment(key: Bytes) -> Self {
        Self { key, subkey: REMOVAL, expires: None, value: REMOVAL }
    }

    /// An amendment that also gives the key's elements in the older layers a new deadline.
    #[must_use]
    pub const fn renewal(key: Bytes, expires: Option<Millis>) -> Self {
        Self { key, subkey: REMOVAL, expires, value: RENEWAL }
    }

    /// Whether this is an [amendment](Self::amendment), with or without a renewal.
    #[must_use]
    pub fn is_amendment(&self) -> bool {
        self.subkey == REMOVAL && self.value == REMOVAL || self.is_renewal()
    }

    /// Whether this is a [renewal](Self::renewal).
    #[must_use]
    pub fn is_renewal(&self) -> bool {
        self.subkey == REMOVAL && self.value == RENEWAL
    }

    /// Appends the record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_bytes(out, &self.subkey);
        put_u64(out, self.expires.map_or(0, |at| at.0.max(1)));
        put_bytes(out, &self.value);
    }
}

/// Iterates over encoded records, and yields each with its encoding. It ends after an error.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    bytes: &'a Bytes,
    reader: Reader<'a>,
}

impl<'a> Records<'a> {
    /// Starts at the first record.
    #[must_use]
    pub fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, reader: Reader::new(bytes) }
    }

    fn read(&mut self) -> Result<(Record, &'a [u8]), DecodeError> {
        let (bytes, start) = (self.bytes, self.reader.position());
        let key = self.reader.shared_bytes(bytes, "key")?;
        let subkey = self.reader.shared_bytes(bytes, "subkey")?;
        let expires = Some(Millis(self.reader.u64("deadline")?)).filter(|at| at.0 != 0);
        let value = self.reader.shared_bytes(bytes, "value")?;
        Ok((Record { key, subkey, expires, value }, &bytes[start..self.reader.position()]))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<(Record, &'a [u8]), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = (self.reader.remaining() > 0).then(|| self.read())?;
        if next.is_err() {
            self.reader = Reader::new(&[]);
        }
        Some(next)
    }
}

/// Every byte of a backup or restore passes through it twice, so it uses vector instructions.
#[cfg(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")))]
fn base64_engine() -> impl Engine {
    base64::engine::Simd::standard(PAD)
}

#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon"))))]
fn base64_engine() -> impl Engine {
    base64::engine::GeneralPurpose::new(&base64::alphabet::STANDARD, PAD)
}

/// Encodes bytes for a string field of an admin operation.
#[must_use]
pub fn to_base64(bytes: &[u8]) -> String {
    base64_engine().encode(bytes)
}

/// Reverses [`to_base64`]; `None` if the text is not base64.
#[must_use]
pub fn from_base64(text: &str) -> Option<Bytes> {
    base64_engine().decode(text).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_keeps_its_bytes() {
        let (renewal, mut out) = (Record::renewal("k".into(), Some(Millis(5))), Vec::new());
        renewal.encode(&mut out);
        assert_eq!(out, [1, b'k', 1, 0xff, 5, 2, 0xff, 0xff]);
        let (read, _) = Records::new(&out.into()).next().unwrap().unwrap();
        assert!(read.is_renewal() && read.is_amendment());
        assert_eq!(read.expires, Some(Millis(5)));
    }
}
