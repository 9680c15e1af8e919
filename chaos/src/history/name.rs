//! Names of what clients do: operations and writes.

use std::fmt;

use bytes::Bytes;
use meridian_types::WriteId;

/// The first bytes of every value that a client of the simulated world writes.
const VALUE_MAGIC: [u8; 4] = *b"chv1";

/// The first bytes of every write id that such a client makes.
const ID_MAGIC: [u8; 8] = *b"chaoswid";

/// An operation of a client. Its retries are attempts of the same operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "op {}", self.0)
    }
}

/// A client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

/// A session of a client: what it reads and writes in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u32);

/// A planned fault, by its place in the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaultId(pub u32);

/// One write of one key as its client means it, the same in every retry: a put's value begins with
/// it, and it is the write id, of deletes as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteName(pub u64);

impl WriteName {
    /// Length of the shortest value.
    pub const VALUE_BYTES: usize = 12;

    /// The value of this write, `len` bytes long (at least [`Self::VALUE_BYTES`]).
    #[must_use]
    pub fn value(self, len: usize) -> Bytes {
        let mut value = vec![b'.'; len.max(Self::VALUE_BYTES)];
        let (magic, name) = value[..Self::VALUE_BYTES].split_at_mut(VALUE_MAGIC.len());
        magic.copy_from_slice(&VALUE_MAGIC);
        name.copy_from_slice(&self.0.to_be_bytes());
        Bytes::from(value)
    }

    /// The write whose value this is; `None` for bytes that no client wrote.
    #[must_use]
    pub fn of_value(value: &[u8]) -> Option<Self> {
        let (name, rest) = value.strip_prefix(&VALUE_MAGIC)?.split_first_chunk()?;
        rest.chunks(256)
            .all(|chunk| [b'.'; 256].starts_with(chunk))
            .then_some(Self(u64::from_be_bytes(*name)))
    }

    /// The value of this write on a table whose merge function unites lists: a list of it alone.
    #[must_use]
    pub fn list(self) -> Bytes {
        Bytes::from(format!("[{}]", self.0))
    }

    /// The writes in such a list; `None` for bytes that are none.
    #[must_use]
    pub fn of_list(value: &[u8]) -> Option<Vec<Self>> {
        let list = std::str::from_utf8(value).ok()?.strip_prefix('[')?.strip_suffix(']')?;
        list.split(',').map(|name| name.parse().ok().map(Self)).collect()
    }

    /// The write's id.
    #[must_use]
    pub fn write_id(self) -> WriteId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&ID_MAGIC);
        id[8..].copy_from_slice(&self.0.to_be_bytes());
        WriteId::from_bytes(id)
    }

    /// The write with this id; `None` for an id that no client made.
    #[must_use]
    pub fn of_id(id: WriteId) -> Option<Self> {
        let id = id.to_bytes();
        let name = id.strip_prefix(&ID_MAGIC)?.first_chunk()?;
        Some(Self(u64::from_be_bytes(*name)))
    }

    /// The write to a typed key that this is a part of: clients give them even names.
    #[must_use]
    pub fn whole(self) -> Self {
        Self(self.0 & !1)
    }
}

impl fmt::Display for WriteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_names_its_write_and_damage_names_none() {
        let name = WriteName(0x1234_5678_9abc);
        for len in [0, WriteName::VALUE_BYTES, 100] {
            assert_eq!(WriteName::of_value(&name.value(len)), Some(name));
        }
        let mut torn = name.value(100).to_vec();
        torn[50] = 0;
        assert_eq!(WriteName::of_value(&torn), None);
        assert_eq!(WriteName::of_value(b"chv1"), None);
        assert_eq!(WriteName::of_value(b"something else"), None);
    }

    #[test]
    fn a_list_names_all_its_writes() {
        assert_eq!(WriteName::of_list(&WriteName(7).list()), Some(vec![WriteName(7)]));
        assert_eq!(WriteName::of_list(b"[7,9]"), Some(vec![WriteName(7), WriteName(9)]));
        assert_eq!((WriteName::of_list(b"[7,x]"), WriteName::of_list(b"7")), (None, None));
    }

    #[test]
    fn an_id_names_its_write() {
        let name = WriteName(7);
        assert_eq!(WriteName::of_id(name.write_id()), Some(name));
        assert_eq!(WriteName::of_id(WriteId::from_bytes([0; 16])), None);
    }
}
