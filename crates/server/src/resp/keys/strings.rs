//! The bit commands and `MSETNX`, which read strings before they reply or write.

use bytes::Bytes;
use meridian_service::{Batch, Condition, Expiry, Get, Outcome, Put, PutItem, Request};

use super::Place;
use crate::resp::action::Shape;
use crate::resp::asking::Asking;
use crate::resp::bitmap::{self, Access, BitRange, Field, Operator};
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::shape::single;

type Replied = Result<Reply, CommandError>;

/// What a command does with the bits of one key.
#[derive(Debug)]
pub(in crate::resp) enum Bits {
    /// `BITCOUNT`.
    Count(BitRange),
    /// `BITPOS`.
    Position(bool, BitRange),
    /// `GETBIT` and `SETBIT`.
    One(Field, Access),
    /// `BITFIELD`.
    Fields(Vec<(Field, Access)>),
}

impl Bits {
    /// The length to which the command extends the value; `None` if it only reads.
    pub(in crate::resp) fn written_length(&self) -> Option<usize> {
        let length =
            |field: &Field, access: &Access| (*access != Access::Get).then(|| field.bytes_needed());
        match self {
            Self::Count(_) | Self::Position(..) => None,
            Self::One(field, access) => length(field, access),
            Self::Fields(all) => all.iter().filter_map(|(field, it)| length(field, it)).max(),
        }
    }

    fn read(&self, value: Option<&[u8]>) -> Reply {
        let bytes = value.unwrap_or_default();
        match self {
            Self::Count(range) => Reply::count(bitmap::count(bytes, *range)),
            Self::Position(false, _) if value.is_none() => Reply::Integer(0),
            Self::Position(bit, range) => {
                bitmap::position(bytes, *bit, *range).map_or(Reply::Integer(-1), Reply::count)
            }
            Self::One(field, _) => Reply::Integer(field.get(bytes)),
            Self::Fields(all) => Reply::Array(
                all.iter().map(|(field, _)| Reply::Integer(field.get(bytes))).collect(),
            ),
        }
    }

    fn write(&self, value: &mut [u8]) -> Reply {
        let mut run =
            |field: Field, access| field.access(value, access).map_or(Reply::Null, Reply::Integer);
        match self {
            Self::One(field, access) => run(*field, *access),
            Self::Fields(all) => Reply::Array(all.iter().map(|it| run(it.0, it.1)).collect()),
            Self::Count(_) | Self::Position(..) => self.read(Some(value)),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(in crate::resp) enum StringWork {
    /// A bit command on one key.
    Bits(Bytes, Bits),
    /// `BITOP`: the destination and the sources.
    Combine(Operator, Bytes, Vec<Bytes>),
    /// `MSETNX`, with distinct keys.
    SetAllNew(Batch),
}

impl StringWork {
    pub(super) fn writes(&self) -> bool {
        !matches!(self, Self::Bits(_, bits) if bits.written_length().is_none())
    }

    pub(super) fn each_key(&self, mut see: impl FnMut(&Bytes)) {
        match self {
            Self::Bits(key, _) => see(key),
            Self::Combine(_, to, from) => [to].into_iter().chain(from).for_each(see),
            Self::SetAllNew(batch) => batch.items.iter().for_each(|item| see(&item.key)),
        }
    }

    pub(super) async fn run(self, by: &Asking<'_>, place: &Place) -> Replied {
        match self {
            Self::Bits(key, bits) => match bits.written_length() {
                None => Ok(bits.read(value(by, place, &key).await?.as_deref())),
                Some(length) => write_bits(by, place, &key, &bits, length).await,
            },
            Self::Combine(operator, to, from) => combine(by, place, operator, &to, &from).await,
            Self::SetAllNew(batch) => set_all_new(by, place, batch).await,
        }
    }
}

async fn value(by: &Asking<'_>, place: &Place, key: &Bytes) -> Result<Option<Bytes>, CommandError> {
    let (table, consistency) = (place.table.clone(), place.level);
    let get = Get { table, key: key.clone(), consistency, with_context: false };
    match by.call(Request::Get(get)).await? {
        Outcome::Got(got) => Ok(single(got)?.map(|read| read.value)),
        _ => Err(CommandError::OtherOutcome),
    }
}

fn put(place: &Place, item: PutItem, condition: Option<Condition>) -> Request {
    let (table, consistency) = (place.table.clone(), place.level);
    Request::Put(Put { table, item, condition, consistency, with_context: false })
}

fn set(place: &Place, key: &Bytes, value: Vec<u8>, expiry: Expiry) -> Request {
    let (key, value) = (key.clone(), Some(value.into()));
    put(place, PutItem { key, value, expiry, context: None, write_id: None }, None)
}

async fn write_bits(
    by: &Asking<'_>,
    place: &Place,
    key: &Bytes,
    bits: &Bits,
    length: usize,
) -> Replied {
    let (by, mut attempts) = (&by.pinned(), 0);
    loop {
        let guard = by.guard(place, key).await?;
        let old = value(by, place, key).await?;
        let mut new = old.as_deref().unwrap_or_default().to_vec();
        new.resize(new.len().max(length), 0);
        let reply = bits.write(&mut new);
        // A write that changes nothing could still replace a concurrent one of another datacenter.
        if old.as_deref() == Some(&new[..]) {
            return Ok(reply);
        }
        let expiry = if old.is_some() { Expiry::Keep } else { Expiry::TableDefault };
        let write = vec![set(place, key, new, expiry)];
        if by.write_if_unchanged(place, (key, guard), write).await?.is_some() {
            return Ok(reply);
        }
        by.back_off(&mut attempts).await?;
    }
}

async fn combine(
    by: &Asking<'_>,
    place: &Place,
    operator: Operator,
    to: &Bytes,
    from: &[Bytes],
) -> Replied {
    let mut attempts = 0;
    loop {
        let (by, guard) = by.guard_if_read(place, to, from).await?;
        let mut result = None;
        for key in from {
            let source = value(&by, place, key).await?.unwrap_or_default();
            result = Some(operator.apply(result, &source));
        }
        let result = result.unwrap_or_default();
        let (reply, write) = match result.len() {
            0 => (Reply::Integer(0), place.delete(to.clone())),
            length => (Reply::count(length), set(place, to, result, Expiry::TableDefault)),
        };
        if by.write_if_unchanged(place, (to, guard), vec![write]).await?.is_some() {
            return Ok(reply);
        }
        by.back_off(&mut attempts).await?;
    }
}

/// Several keys are set only inside a transaction, because nothing else is all or nothing.
async fn set_all_new(by: &Asking<'_>, place: &Place, batch: Batch) -> Replied {
    if let [item] = &batch.items[..] {
        let put = put(place, item.clone(), Some(Condition::Absent));
        return Shape::Applied.reply(by.call(put).await?);
    }
    let keys: Vec<_> = batch.items.iter().map(|item| item.key.clone()).collect();
    if matches!(by, Asking::Service(_)) {
        return Err(match keys.windows(2).all(|two| by.slot_of(&two[0]) == by.slot_of(&two[1])) {
            false => CommandError::NotOneSlot("MSETNX"),
            true => CommandError::Refused(
                "MSETNX of several keys needs a typed table, a level below the serial ones and \
                 an upgraded replica"
                    .to_owned(),
            ),
        });
    }
    if by.exists(place, &keys).await? != Reply::Integer(0) {
        return Ok(Reply::Integer(0));
    }
    Shape::AllDone.reply(by.put_many(batch).await?).map(|_| Reply::Integer(1))
}
