//! The bytes of what acceptors remember and exchange. `docs/formats/register.md` describes them.
//!
//! What is stored is what is sent. Encodings are canonical: equal things are equal bytes, and a
//! decoder refuses what no encoder writes.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Epoch, Incarnation, NodeId, WriteId};

use crate::ballot::{Ballot, ProposerId};
use crate::chain::{ChainState, Decree};
use crate::group::Group;
use crate::key::{Founding, KeyState, Membership, Seat};
use crate::lineage::Lineage;
use crate::votes::{Vote, Votes};

/// Every encoding begins with it.
const VERSION: u8 = 1;

/// Something with bytes of its own.
pub trait Encoded: Sized {
    /// What it is, for errors.
    const NAME: &'static str;

    /// Appends its fields.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads its fields back; values are views into `bytes`, which the reader reads.
    ///
    /// # Errors
    /// Bytes that [`Self::put`] does not write.
    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Its bytes: the version and the fields.
    #[must_use]
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        self.put(&mut out);
        out
    }

    /// Reads it back; values are views into `bytes`.
    ///
    /// # Errors
    /// Bytes that [`Self::to_bytes`] does not give, or those of a later version.
    fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8(Self::NAME)? {
            VERSION => {}
            version => return Err(DecodeError::UnknownVersion { what: Self::NAME, version }),
        }
        let read = Self::read(bytes, &mut reader)?;
        reader.finish()?;
        Ok(read)
    }
}

impl Encoded for Ballot {
    const NAME: &'static str = "ballot";

    fn put(&self, out: &mut Vec<u8>) {
        let ProposerId { node, incarnation, call } = self.proposer;
        put_u64(out, self.epoch.0);
        put_u64(out, self.counter);
        put_u64(out, u64::from(node.0));
        out.extend_from_slice(&incarnation.0.to_be_bytes());
        put_u64(out, call);
    }

    fn read(_bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let epoch = Epoch(reader.u64("epoch of a ballot")?);
        let counter = reader.u64("counter of a ballot")?;
        let node = NodeId(reader.u32("node of a ballot")?);
        let incarnation = Incarnation(reader.fixed_u64("incarnation of a ballot")?);
        let call = reader.u64("call of a ballot")?;
        Ok(Self { epoch, counter, proposer: ProposerId { node, incarnation, call } })
    }
}

impl Encoded for Lineage {
    const NAME: &'static str = "lineage";

    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.length());
        put_u64(out, self.recent().len() as u64);
        self.recent().iter().for_each(|write| out.extend_from_slice(&write.to_bytes()));
    }

    fn read(_bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let length = reader.u64("length of a lineage")?;
        let count = reader.count(16, "writes of a lineage")?;
        if count > Self::REMEMBERED || count as u64 > length {
            return Err(reader.invalid("writes of a lineage"));
        }
        let mut recent = Vec::with_capacity(count);
        for _ in 0..count {
            let mut id = [0; 16];
            id.copy_from_slice(reader.take(16, "write of a lineage")?);
            recent.push(WriteId::from_bytes(id));
        }
        Ok(Self::new(length, recent))
    }
}

impl Encoded for Group {
    const NAME: &'static str = "group";

    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.len() as u64);
        for (node, life) in self.members() {
            put_u64(out, u64::from(node.0));
            out.extend_from_slice(&life.0.to_be_bytes());
        }
    }

    fn read(_bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.count(9, "acceptors of a group")?;
        let mut members = Vec::with_capacity(count.min(Self::MAX));
        for _ in 0..count {
            let node = NodeId(reader.u32("node of a group")?);
            let life = Incarnation(reader.fixed_u64("acceptor incarnation")?);
            if members.last().is_some_and(|(last, _)| *last >= node) {
                return Err(reader.invalid("order of a group"));
            }
            members.push((node, life));
        }
        Self::new(members).map_err(|_size| reader.invalid("size of a group"))
    }
}

impl Encoded for KeyState {
    const NAME: &'static str = "state of a key";

    fn put(&self, out: &mut Vec<u8>) {
        self.lineage.put(out);
        out.push(self.value.is_some().into());
        if let Some(value) = &self.value {
            put_bytes(out, value);
        }
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let lineage = Lineage::read(bytes, reader)?;
        let value = match reader.u8("whether a key has a value")? {
            0 => None,
            1 => Some(reader.shared_bytes(bytes, "value of a key")?),
            _ => return Err(reader.invalid("whether a key has a value")),
        };
        Ok(Self { value, lineage })
    }
}

impl Encoded for Decree {
    const NAME: &'static str = "decree";

    fn put(&self, out: &mut Vec<u8>) {
        self.lineage.put(out);
        self.acceptors.put(out);
        put_bytes(out, &self.value);
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let lineage = Lineage::read(bytes, reader)?;
        let acceptors = Group::read(bytes, reader)?;
        let value = reader.shared_bytes(bytes, "value of a decree")?;
        Ok(Self { lineage, acceptors, value })
    }
}

impl<V: Encoded> Encoded for Vote<V> {
    const NAME: &'static str = "vote";

    fn put(&self, out: &mut Vec<u8>) {
        self.ballot.put(out);
        self.value.put(out);
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let ballot = Ballot::read(bytes, reader)?;
        Ok(Self { ballot, value: V::read(bytes, reader)? })
    }
}

/// A promise follows.
const PROMISED: u8 = 0x01;
/// A vote follows. Without a promise, the vote's ballot has it.
const VOTED: u8 = 0x02;

impl<V: Encoded + Clone + PartialEq> Encoded for Votes<V> {
    const NAME: &'static str = "votes";

    fn put(&self, out: &mut Vec<u8>) {
        let above = self.promised.filter(|ballot| Some(*ballot) > Self::last_ballot(&self.vote));
        let promised = above.map_or(0, |_| PROMISED);
        out.push(promised | self.vote.as_ref().map_or(0, |_| VOTED));
        if let Some(ballot) = above {
            ballot.put(out);
        }
        if let Some(vote) = &self.vote {
            vote.put(out);
        }
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = reader.u8("flags of votes")?;
        if flags & !(PROMISED | VOTED) != 0 {
            return Err(reader.invalid("flags of votes"));
        }
        let above = (flags & PROMISED != 0).then(|| Ballot::read(bytes, reader)).transpose()?;
        let vote = (flags & VOTED != 0).then(|| Vote::read(bytes, reader)).transpose()?;
        let last = Self::last_ballot(&vote);
        if above.is_some() && above <= last {
            return Err(reader.invalid("promise below a vote"));
        }
        Ok(Self { promised: above.or(last), vote })
    }
}

impl Encoded for ChainState {
    const NAME: &'static str = "state of a chain";

    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.latest.is_some().into());
        if let Some(latest) = &self.latest {
            latest.put(out);
        }
        self.votes.put(out);
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let latest = match reader.u8("whether a chain has a decree")? {
            0 => None,
            1 => Some(Decree::read(bytes, reader)?),
            _ => return Err(reader.invalid("whether a chain has a decree")),
        };
        Ok(Self { latest, votes: Votes::read(bytes, reader)? })
    }
}

impl Encoded for Seat {
    const NAME: &'static str = "seat";

    fn put(&self, out: &mut Vec<u8>) {
        let kind = match (self.epoch(), self.is_sealed()) {
            (None, _) => 0,
            (Some(_), false) => 1,
            (Some(_), true) => 2,
        };
        out.push(kind);
        if let Some(epoch) = self.epoch() {
            put_u64(out, epoch.0);
        }
    }

    fn read(_bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8("acceptor state")? {
            0 => Ok(Self::default()),
            kind @ (1 | 2) => Ok(Self::stored(Epoch(reader.u64("acceptor epoch")?), kind == 2)),
            _ => Err(reader.invalid("acceptor state")),
        }
    }
}

impl Encoded for Founding {
    const NAME: &'static str = "founding";

    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.epoch.0);
        self.acceptors.put(out);
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let epoch = Epoch(reader.u64("bootstrap epoch")?);
        Ok(Self { epoch, acceptors: Group::read(bytes, reader)? })
    }
}

impl Encoded for Membership {
    const NAME: &'static str = "membership";

    fn put(&self, out: &mut Vec<u8>) {
        self.seat.put(out);
        match (&self.founding, &self.before) {
            (None, _) => out.push(0),
            (Some(founding), None) => {
                out.push(1);
                founding.put(out);
            }
            (Some(founding), Some(before)) => {
                out.push(2);
                founding.put(out);
                before.put(out);
            }
        }
    }

    fn read(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let seat = Seat::read(bytes, reader)?;
        let known = reader.u8("whether a replica has agreed")?;
        if known > 2 {
            return Err(reader.invalid("whether a replica has agreed"));
        }
        let founding = (known > 0).then(|| Founding::read(bytes, reader)).transpose()?;
        let before = (known > 1).then(|| Founding::read(bytes, reader)).transpose()?;
        Ok(Self { founding, before, seat })
    }
}

#[cfg(test)]
mod tests;
