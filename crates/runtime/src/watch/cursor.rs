//! The encoding of a watch's position (`docs/formats/watch-cursor.md`).

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::{Actor, Context, ContextToken, CounterSet, DotSet, TokenKey, TokenScope};
use meridian_service::{RequestError, WatchedKeys};
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Incarnation, Millis, NodeId, TableId, TableName, VnodeId};

use super::seen::Seen;

const VERSION: u8 = 1;

/// The bytes of the annex in one number of its entry.
const WORD_BYTES: usize = 7;

/// What a watcher has seen. It has seen nothing of a vnode that is not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor(pub(super) BTreeMap<VnodeId, Seen>);

/// The table generation and the ring that a cursor's clocks refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) table: TableId,
    pub(super) vnodes: u32,
    /// `None` in a cursor from a node of an earlier release.
    pub(super) annex: Option<Annex>,
}

/// What the delivered states depend on besides the writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Annex {
    /// Identifies the table's merge function.
    pub(super) merge_digest: u64,
    /// The wall clock at the checkpoint.
    pub(super) issued: Millis,
    /// The last known start of each node that the watch has followed.
    pub(super) starts: BTreeMap<NodeId, u64>,
}

/// What a cursor is bound to. With other keys, or in another cluster, it would skip changes.
pub(super) struct CursorScope<'a> {
    pub(super) secret: &'a TokenKey,
    pub(super) table: &'a TableName,
    pub(super) keys: &'a WatchedKeys,
    pub(super) expiries: bool,
}

impl CursorScope<'_> {
    /// The text that the seal authenticates.
    fn message(&self, body: &[u8]) -> Vec<u8> {
        let (kind, keys) = match self.keys {
            WatchedKeys::Key(key) => ("key", key),
            WatchedKeys::Prefix(prefix) => ("prefix", prefix),
        };
        let events = if self.expiries { "expiries" } else { "watch" };
        let mut message = format!("{events} {} {kind} ", self.table).into_bytes();
        put_bytes(&mut message, keys);
        message.extend_from_slice(body);
        message
    }
}

/// Encodes and authenticates a position. `vnodes` must be in ascending order.
pub(super) fn seal<'a>(
    origin: &Origin,
    vnodes: impl Iterator<Item = (VnodeId, &'a Seen)>,
    scope: &CursorScope<'_>,
) -> Bytes {
    let body = encode(origin, vnodes);
    let signed = TokenScope { table: TableId(0), key: &scope.message(&body) };
    let mut out = vec![VERSION];
    put_bytes(&mut out, ContextToken::seal(scope.secret, signed, &Context::default()).as_bytes());
    out.extend_from_slice(&body);
    out.into()
}

fn encode<'a>(origin: &Origin, vnodes: impl Iterator<Item = (VnodeId, &'a Seen)>) -> Vec<u8> {
    let (mut out, vnodes) = (Vec::new(), Vec::from_iter(vnodes));
    put_u64(&mut out, origin.table.0.into());
    put_u64(&mut out, origin.vnodes.into());
    let (mut actors, mut next) = (BTreeMap::new(), 0);
    for (VnodeId(vnode), seen) in vnodes.iter().filter(|(_, it)| it.initial || !it.clock.is_empty())
    {
        put_u64(&mut out, u64::from(vnode - next) << 1 | u64::from(seen.initial));
        next = vnode + 1;
        put_dots(&mut out, &mut actors, seen.clock.dots());
    }
    let Some(annex) = &origin.annex else { return out };
    // A client may resume on a node that knows no annex. It skips the entry of a vnode beyond the
    // ring, so the annex takes the place of the ranges in such an entry.
    put_u64(&mut out, u64::from(origin.vnodes - next) << 1);
    put_u64(&mut out, 1);
    put_actor(&mut out, &mut actors, Actor { node: NodeId(0), incarnation: Incarnation(0) }, true);
    let mut bytes = encode_annex(annex, &vnodes, &mut actors);
    bytes.resize(bytes.len().next_multiple_of(2 * WORD_BYTES), 0);
    put_u64(&mut out, (bytes.len() / (2 * WORD_BYTES)) as u64);
    for word in bytes.chunks(WORD_BYTES) {
        put_u64(&mut out, word.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)));
    }
    out
}

fn encode_annex(
    annex: &Annex,
    vnodes: &[(VnodeId, &Seen)],
    actors: &mut BTreeMap<Actor, u64>,
) -> Vec<u8> {
    let mut out = annex.merge_digest.to_be_bytes().to_vec();
    put_u64(&mut out, annex.issued.0);
    put_u64(&mut out, annex.starts.len() as u64);
    for (node, start) in &annex.starts {
        put_u64(&mut out, node.0.into());
        put_u64(&mut out, *start);
    }
    let listed =
        vnodes.iter().filter(|(_, it)| !it.uncounted.is_empty() || it.next_expiry.is_some());
    put_u64(&mut out, listed.clone().count() as u64);
    for (VnodeId(vnode), seen) in listed {
        put_u64(&mut out, u64::from(*vnode));
        put_dots(&mut out, actors, &seen.uncounted);
        for time in [seen.missing_since, seen.next_expiry] {
            put_u64(&mut out, time.unwrap_or_default().0);
        }
    }
    out
}

fn put_dots(out: &mut Vec<u8>, actors: &mut BTreeMap<Actor, u64>, dots: &DotSet) {
    put_u64(out, (dots.closings().count() + dots.actors().count()) as u64);
    for (node, incarnation) in dots.closings() {
        put_actor(out, actors, Actor { node, incarnation }, true);
        put_u64(out, 0);
    }
    for (actor, counters) in dots.actors() {
        let has_gaps = counters.base() != counters.highest();
        put_actor(out, actors, actor, has_gaps);
        if !has_gaps {
            put_u64(out, counters.base());
            continue;
        }
        put_u64(out, counters.ranges().len() as u64);
        for (first, last) in counters.ranges() {
            put_u64(out, first - 1);
            put_u64(out, last);
        }
    }
}

/// Writes an actor's number, and at its first use the actor. Most vnodes share a few actors.
fn put_actor(out: &mut Vec<u8>, actors: &mut BTreeMap<Actor, u64>, actor: Actor, is_list: bool) {
    let known = actors.len() as u64;
    let number = *actors.entry(actor).or_insert(known);
    put_u64(out, number << 1 | u64::from(is_list));
    if number == known {
        put_u64(out, actor.node.0.into());
        out.extend_from_slice(&actor.incarnation.0.to_be_bytes());
    }
}

impl Cursor {
    /// Converts a cursor of a ring with `from` vnodes to one with `to`: each child starts from its
    /// parent's clock. `None` if the cursor's ring is the finer one.
    pub(super) fn split(self, from: u32, to: u32) -> Option<Self> {
        let factor = to.checked_div(from).filter(|factor| *factor > 0)?;
        let children = |(VnodeId(parent), seen): (VnodeId, Seen)| {
            (0..factor).map(move |nth| (VnodeId(parent * factor + nth), seen.clone()))
        };
        let parents = self.0.into_iter().filter(|(parent, _)| parent.0 < from);
        Some(Self(parents.flat_map(children).collect()))
    }

    /// Checks and decodes the result of [`seal`].
    pub(super) fn open(
        sealed: &[u8],
        scope: &CursorScope<'_>,
    ) -> Result<(Origin, Self), RequestError> {
        let invalid = |why: &str| RequestError::InvalidArgument { what: "cursor", why: why.into() };
        let foreign = || {
            invalid(
                "damaged, or from a watch of other keys or another cluster, or with another `expiries`",
            )
        };
        let mut reader = Reader::new(sealed);
        if reader.u8("version") != Ok(VERSION) {
            return Err(invalid("not a watch cursor, or one of a newer release"));
        }
        let token = reader.bytes("seal").map_err(|_truncated| foreign())?;
        let message = scope.message(&sealed[reader.position()..]);
        ContextToken::open(scope.secret, TokenScope { table: TableId(0), key: &message }, token)
            .map_err(|_forged| foreign())?;
        Self::decode(&mut reader).map_err(|why| invalid(&why.to_string()))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<(Origin, Self), DecodeError> {
        let (table, vnodes) = (TableId(reader.u32("table")?), reader.u32("vnodes")?);
        let mut origin = Origin { table, vnodes, annex: None };
        let (mut cursor, mut actors, mut next) = (Self::default(), Vec::new(), 0_u32);
        while reader.remaining() > 0 {
            let header = reader.u32("vnode")?;
            let vnode = next.saturating_add(header >> 1);
            next = vnode.saturating_add(1);
            if vnode == origin.vnodes {
                let bytes = unpack_annex(reader, &mut actors)?;
                origin.annex = Some(cursor.decode_annex(&mut Reader::new(&bytes), &mut actors)?);
                break;
            }
            let (clock, initial) = (read_dots(reader, &mut actors)?.into(), header & 1 == 1);
            cursor.0.insert(VnodeId(vnode), Seen { clock, initial, ..Seen::default() });
        }
        Ok((origin, cursor))
    }

    fn decode_annex(
        &mut self,
        reader: &mut Reader<'_>,
        actors: &mut Vec<Actor>,
    ) -> Result<Annex, DecodeError> {
        let (merge_digest, issued) = (reader.fixed_u64("merge")?, Millis(reader.u64("time")?));
        let mut starts = BTreeMap::new();
        for _ in 0..reader.count(2, "starts")? {
            starts.insert(NodeId(reader.u32("node")?), reader.u64("start")?);
        }
        for _ in 0..reader.count(4, "vnodes")? {
            let seen = self.0.entry(VnodeId(reader.u32("vnode")?)).or_default();
            seen.uncounted = read_dots(reader, actors)?;
            for time in [&mut seen.missing_since, &mut seen.next_expiry] {
                *time = Some(Millis(reader.u64("time")?)).filter(|at| at.0 != 0);
            }
        }
        Ok(Annex { merge_digest, issued, starts })
    }
}

fn unpack_annex(reader: &mut Reader<'_>, actors: &mut Vec<Actor>) -> Result<Vec<u8>, DecodeError> {
    reader.count(2, "actors")?;
    read_actor(reader, actors)?;
    let mut bytes = Vec::new();
    for _ in 0..2 * reader.count(2, "annex")? {
        bytes.extend_from_slice(&reader.u64("annex")?.to_le_bytes()[..WORD_BYTES]);
    }
    Ok(bytes)
}

fn read_dots(reader: &mut Reader<'_>, actors: &mut Vec<Actor>) -> Result<DotSet, DecodeError> {
    let mut dots = DotSet::default();
    for _ in 0..reader.count(2, "actors")? {
        read_counters(reader, actors, &mut dots)?;
    }
    Ok(dots)
}

/// Reverses [`put_actor`].
fn read_actor(
    reader: &mut Reader<'_>,
    actors: &mut Vec<Actor>,
) -> Result<(Actor, bool), DecodeError> {
    let header = reader.u32("actor")? as usize;
    if header >> 1 == actors.len() {
        let node = NodeId(reader.u32("node")?);
        actors.push(Actor { node, incarnation: Incarnation(reader.fixed_u64("incarnation")?) });
    }
    let actor = *actors.get(header >> 1).ok_or_else(|| reader.invalid("actor"))?;
    Ok((actor, header & 1 == 1))
}

fn read_counters(
    reader: &mut Reader<'_>,
    actors: &mut Vec<Actor>,
    dots: &mut DotSet,
) -> Result<(), DecodeError> {
    let (actor, is_list) = read_actor(reader, actors)?;
    if !is_list {
        dots.insert_counters(actor, &CounterSet::up_to(reader.u64("counter")?));
        return Ok(());
    }
    let ranges = reader.count(2, "ranges")?;
    if ranges == 0 {
        dots.close(actor.node, actor.incarnation);
    }
    for _ in 0..ranges {
        let (below, last) = (reader.u64("range")?, reader.u64("range")?);
        dots.insert_counters(actor, &CounterSet::up_to(last).above(below));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Dot, VnodeClock};

    use super::*;

    const ORIGIN: Origin = Origin { table: TableId(7), vnodes: 4_096, annex: None };

    fn actor(node: u32) -> Actor {
        Actor { node: NodeId(node), incarnation: Incarnation(9) }
    }

    fn example() -> Cursor {
        let mut clock = VnodeClock::default();
        clock.close(NodeId(1), Incarnation(8));
        for (node, counter) in [(1, 1), (1, 2), (2, 1), (2, 3)] {
            clock.insert(Dot::new(actor(node), counter));
        }
        let waiting = Seen { initial: true, ..Seen::default() };
        Cursor([(VnodeId(2), Seen { clock, ..Seen::default() }), (VnodeId(5), waiting)].into())
    }

    fn vnodes(cursor: &Cursor) -> impl Iterator<Item = (VnodeId, &Seen)> {
        cursor.0.iter().map(|(vnode, seen)| (*vnode, seen))
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let golden =
            b"\x07\x80\x20\x04\x03\x01\x01\0\0\0\0\0\0\0\x08\0\x02\x01\0\0\0\0\0\0\0\x09\x02\
                       \x05\x02\0\0\0\0\0\0\0\x09\x02\0\x01\x02\x03\x05\0";
        assert_eq!(encode(&ORIGIN, vnodes(&example())), golden);
        assert_eq!(Cursor::decode(&mut Reader::new(golden)), Ok((ORIGIN, example())));
    }

    #[test]
    fn the_annex_keeps_its_bytes() {
        let golden = b"\x07\x80\x20\x80\x40\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x03\x80\
                       \x80\x80\x80\x80\x80\xc0\x55\xcd\x89\x9e\x88\xa0\x80\xa8\x03\x81\x86\x84\
                       \x90\x20\x80\x80\x80\x80\x80\xa0\x42\xd2\x8d\xd8\x3d\x00";
        let starts = [(NodeId(2), 800)].into();
        let annex = Some(Annex { merge_digest: 0xabcd, issued: Millis(900), starts });
        let seen = Seen {
            uncounted: [Dot::new(actor(2), 1)].into_iter().collect(),
            missing_since: Some(Millis(850)),
            next_expiry: Some(Millis(950)),
            ..Seen::default()
        };
        let (origin, cursor) = (Origin { annex, ..ORIGIN }, Cursor([(VnodeId(3), seen)].into()));
        assert_eq!(encode(&origin, vnodes(&cursor)), golden);
        assert_eq!(Cursor::decode(&mut Reader::new(golden)), Ok((origin, cursor)));
    }

    #[test]
    fn a_cursor_opens_only_unchanged_and_for_its_own_watch() {
        let (secret, table) = (&TokenKey::derive(b"one"), &"a.b".parse().unwrap());
        let scope =
            CursorScope { secret, table, keys: &WatchedKeys::Prefix("k".into()), expiries: false };
        let sealed = seal(&ORIGIN, vnodes(&example()), &scope);
        assert_eq!(Cursor::open(&sealed, &scope), Ok((ORIGIN, example())));
        for other in [
            CursorScope { keys: &WatchedKeys::ALL, ..scope },
            CursorScope { expiries: true, ..scope },
            CursorScope { keys: &WatchedKeys::Key("k".into()), ..scope },
            CursorScope { table: &"a.c".parse().unwrap(), ..scope },
            CursorScope { secret: &TokenKey::derive(b"two"), ..scope },
        ] {
            assert!(Cursor::open(&sealed, &other).is_err());
        }
        for at in 0..sealed.len() {
            let mut changed = sealed.to_vec();
            changed[at] ^= 1;
            assert!(Cursor::open(&changed, &scope).is_err(), "byte {at}");
            assert!(Cursor::open(&sealed[..at], &scope).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn three_busy_writers_take_eleven_bytes_per_vnode() {
        let mut dots = DotSet::default();
        (1..=3).for_each(|node| dots.insert_counters(actor(node), &CounterSet::up_to(10_000)));
        let seen = Seen { clock: dots.into(), ..Seen::default() };
        let body = encode(&ORIGIN, (0..ORIGIN.vnodes).map(|vnode| (VnodeId(vnode), &seen)));
        assert_eq!(body.len() / 4_096, 11);
    }
}
