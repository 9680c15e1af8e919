//! What a session has seen, and the token that carries it from request to request.
//!
//! A session promises its client that reads show what it wrote and what it was shown before, on
//! whichever node it asks (Terry et al., *Session guarantees for weakly consistent replicated
//! data*, 1994). For that it carries, for each vnode, the dots of what it was shown: a replica whose
//! clock has them all shows that or what replaced it, because a delta brings its context along.
//!
//! INVARIANT: what leaves the list of exact vnodes is remembered in the fold, so a session may ask
//! for more than it needs, and never for less. The token also records the [`Quorums`] that find
//! everything the session has seen; a read of a folded vnode asks one of them.
//!
//! Vnodes are noted under their [tagged](SplitVnode::tagged) numbers, so one session can hold those
//! of several rings.

mod fold;
mod position;

use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{KeyspaceId, Mutation, SplitVnode, VnodeId, broken};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::fold::Fold;
pub use self::position::{Moment, Position};
use crate::codec::check_version;
use crate::dotset::DOTS;
use crate::token::{MAC_BYTES, TokenKey};
use crate::{Actor, Context, CounterSet, Dot, DotSet, Quorums, VnodeClock};

/// Ranges of one actor's counters from which on they are made one: reads of many rows of a vnode
/// see single dots, and a set of them grows with the rows.
const MAX_RANGES: usize = 4;
/// Set in the vnode number of the quorum entry, so that it matches no real vnode.
const QUORUM_ENTRY: u32 = 1 << 31;

/// How much a session remembers exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Vnodes.
    pub vnodes: usize,
    /// Bytes of the sealed token.
    pub bytes: usize,
}

impl Default for SessionLimits {
    /// 64 vnodes, and 3 KiB in base64. By default nginx takes 4 KiB for all headers of a response.
    fn default() -> Self {
        Self { vnodes: 64, bytes: 2_304 }
    }
}

/// What must be met before a session is shown something of a vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand<'a> {
    /// Nothing: it has seen nothing there.
    Nothing,
    /// Whoever answers has these dots.
    Dots(&'a Context),
    /// It has forgotten what it saw there, so a read must use one of [`Session::quorums`].
    Everything,
}

/// What a session has seen of one vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SeenVnode {
    keyspace: KeyspaceId,
    vnode: VnodeId,
    dots: Context,
    /// Whether it had left the list before: then the dots are not all that was seen.
    partial: bool,
}

impl SeenVnode {
    fn is(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        (self.keyspace, self.vnode) == (keyspace, vnode)
    }
}

/// What a session has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// The last one that was touched first. No vnode twice.
    vnodes: Vec<SeenVnode>,
    fold: Fold,
    /// The default while the session is empty.
    quorums: Quorums,
    /// Carried for the coordinator.
    #[doc(hidden)]
    pub positions: Vec<Position>,
}

impl Session {
    /// Whether nothing was seen.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vnodes.is_empty() && self.fold.is_empty()
    }

    /// How many vnodes are remembered exactly, or in part.
    #[must_use]
    pub fn len(&self) -> usize {
        self.vnodes.len()
    }

    /// Whether vnodes were forgotten, so that reads of some depend on [`Self::quorums`].
    #[must_use]
    pub fn is_folded(&self) -> bool {
        !self.fold.is_empty()
    }

    /// The read quorums that find everything that the session has seen.
    #[must_use]
    pub fn quorums(&self) -> Quorums {
        self.quorums
    }

    /// The part of the session that concerns one vnode, or `None` if the vnode was folded.
    #[must_use]
    pub fn only(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Self> {
        match self.demand(keyspace, vnode) {
            Demand::Nothing => Some(Self::default()),
            Demand::Dots(dots) => {
                let seen = SeenVnode { keyspace, vnode, dots: dots.clone(), partial: false };
                Some(Self { vnodes: vec![seen], quorums: self.quorums, ..Self::default() })
            }
            Demand::Everything => None,
        }
    }

    /// What must be met before the session is shown something of a vnode.
    #[must_use]
    pub fn demand(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Demand<'_> {
        match self.vnodes.iter().find(|seen| seen.is(keyspace, vnode)) {
            Some(seen) if seen.partial => Demand::Everything,
            Some(seen) => Demand::Dots(&seen.dots),
            None if self.fold.has(keyspace, vnode) => Demand::Everything,
            None => Demand::Nothing,
        }
    }

    /// The dots that a replica of `wanted` must have: those of every noted vnode that shares tokens
    /// with it. `None` if one of them may have been folded.
    #[must_use]
    pub fn seen_across_splits(&self, keyspace: KeyspaceId, wanted: SplitVnode) -> Option<Context> {
        let (mut dots, mut exact_rings) = (Context::default(), 0_u32);
        for seen in self.vnodes.iter().filter(|seen| seen.keyspace == keyspace) {
            let noted = SplitVnode::from_tagged(seen.vnode);
            if noted.splits <= SplitVnode::MAX_SPLITS && noted.overlaps(wanted) {
                if seen.partial {
                    return None;
                }
                dots.union_with(&seen.dots);
                exact_rings |= 1 << noted.splits;
            }
        }
        let is_folded = |splits: u8| {
            let name = |vnode| SplitVnode { vnode, splits }.tagged();
            // A later ring has many descendants, and the filter would match one of them anyway.
            splits > wanted.splits
                || exact_rings & 1 << splits == 0
                    && wanted.in_ring(splits).any(|vnode| self.fold.has(keyspace, name(vnode)))
        };
        (!self.fold.rings().any(is_folded)).then_some(dots)
    }

    /// As [`Self::only`], with what [`Self::seen_across_splits`] returns.
    #[must_use]
    pub fn only_across_splits(&self, keyspace: KeyspaceId, wanted: SplitVnode) -> Option<Self> {
        let mut only = Self::default();
        let dots = self.seen_across_splits(keyspace, wanted)?;
        if !dots.is_empty() {
            only.vnodes.push(SeenVnode { keyspace, vnode: wanted.tagged(), dots, partial: false });
            only.quorums = self.quorums;
        }
        Some(only)
    }

    /// The vnodes of a keyspace that are remembered, in no particular order.
    pub fn vnodes(&self, keyspace: KeyspaceId) -> impl Iterator<Item = VnodeId> + '_ {
        let of_keyspace = move |seen: &&SeenVnode| seen.keyspace == keyspace;
        self.vnodes.iter().filter(of_keyspace).map(|seen| seen.vnode)
    }

    /// Notes what the session was shown of a vnode. `known` is what somebody who showed it has: with
    /// it scattered dots become the range that they lie in, where that is known to exist.
    pub fn note(
        &mut self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dots: impl IntoIterator<Item = Dot>,
        known: Option<&Context>,
    ) {
        self.note_in_quorums(keyspace, vnode, dots, known, Quorums::default());
    }

    /// As [`Self::note`], for dots that each of `quorums` is certain to find.
    pub fn note_in_quorums(
        &mut self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dots: impl IntoIterator<Item = Dot>,
        known: Option<&Context>,
        quorums: Quorums,
    ) {
        let mut dots = dots.into_iter().peekable();
        if dots.peek().is_some() {
            self.restrict_to(quorums);
        }
        let mut seen = match self.vnodes.iter().position(|seen| seen.is(keyspace, vnode)) {
            Some(at) => self.vnodes.remove(at),
            None => {
                let partial = self.fold.has(keyspace, vnode);
                SeenVnode { keyspace, vnode, dots: Context::default(), partial }
            }
        };
        dots.for_each(|dot| seen.dots.insert(dot));
        if let Some(known) = known {
            seen.dots = filled(&seen.dots, known);
        }
        if !seen.dots.is_empty() || seen.partial {
            self.vnodes.insert(0, seen);
        }
    }

    /// Notes a set of dots that each of `quorums` is certain to find.
    pub fn note_all(
        &mut self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dots: &Context,
        quorums: Quorums,
    ) {
        let mut actors = dots.dots().actors().filter(|(_, counters)| !counters.is_empty());
        let Some((actor, counters)) = actors.next() else { return };
        self.note_in_quorums(keyspace, vnode, [Dot::new(actor, counters.highest())], None, quorums);
        // The vnode is now the most recent one.
        self.vnodes[0].dots.seen.union_with(&dots.dots().counted());
    }

    /// Notes that the session has seen the state of these vnodes, without knowing their dots.
    #[doc(hidden)]
    pub fn note_unlisted(
        &mut self,
        keyspace: KeyspaceId,
        vnodes: impl IntoIterator<Item = VnodeId>,
        quorums: Quorums,
    ) {
        self.restrict_to(quorums);
        vnodes.into_iter().for_each(|vnode| self.fold.insert(keyspace, vnode));
        for seen in self.vnodes.iter_mut().filter(|seen| seen.keyspace == keyspace) {
            seen.partial |= self.fold.has(keyspace, seen.vnode);
        }
    }

    /// Call before adding dots that only `quorums` are certain to find.
    fn restrict_to(&mut self, quorums: Quorums) {
        self.quorums = if self.is_empty() { quorums } else { self.quorums.intersection(quorums) };
    }

    /// Adds what another branch of the same session has seen: requests of a session that ran beside
    /// each other each brought a token of their own.
    pub fn join(&mut self, other: &Self) {
        if !other.is_empty() {
            self.restrict_to(other.quorums);
        }
        let mut joined: Vec<SeenVnode> = Vec::with_capacity(self.vnodes.len());
        for rank in 0..self.vnodes.len().max(other.vnodes.len()) {
            for (one, another) in [(&*self, other), (other, &*self)] {
                let Some(seen) = one.vnodes.get(rank) else { continue };
                let (keyspace, vnode) = (seen.keyspace, seen.vnode);
                if joined.iter().any(|known| known.is(keyspace, vnode)) {
                    continue;
                }
                let mut seen = seen.clone();
                match another.vnodes.iter().find(|other| other.is(keyspace, vnode)) {
                    Some(other) => {
                        seen.dots.union_with(&other.dots);
                        seen.partial |= other.partial;
                    }
                    None => seen.partial |= another.fold.has(keyspace, vnode),
                }
                joined.push(seen);
            }
        }
        self.vnodes = joined;
        self.fold.union_with(&other.fold);
    }

    /// Folds the vnodes that were not touched for longest, until the rest is within the limits.
    pub fn trim(&mut self, limits: SessionLimits) {
        while self.vnodes.len() > limits.vnodes {
            self.fold_last();
        }
        while !self.vnodes.is_empty() && self.body().len() + MAC_BYTES > limits.bytes {
            self.fold_last();
        }
    }

    fn fold_last(&mut self) {
        if let Some(seen) = self.vnodes.pop()
            && !broken(Mutation::FoldForgets)
        {
            self.fold.insert(seen.keyspace, seen.vnode);
        }
    }

    /// Everything but the authentication code: version, the actors, the vnodes by them, the fold,
    /// the positions.
    ///
    /// Nodes of the first release must accept the token, so the quorums are encoded as a first vnode
    /// without dots. Such a node keeps that entry although it may add dots at any level. The entry
    /// therefore carries a checksum of the rest, and counts only while that matches.
    pub(crate) fn body(&self) -> Vec<u8> {
        let (mut out, rest) = self.encode_parts();
        let quorums = self.quorums.to_number();
        let entry = quorums.map(|quorums| [quorums, checksum(&out, &rest), 0]);
        put_u64(&mut out, self.vnodes.len() as u64 + u64::from(entry.is_some()));
        entry.into_iter().flatten().for_each(|field| put_u64(&mut out, field.into()));
        out.extend_from_slice(&rest);
        self.positions.iter().for_each(|position| position.encode(&mut out));
        out
    }

    /// The bytes before the number of vnodes, and those after the quorum entry.
    fn encode_parts(&self) -> (Vec<u8>, Vec<u8>) {
        let mut actors: Vec<Actor> = Vec::new();
        let of_vnodes = || self.vnodes.iter().map(|seen| seen.dots.dots());
        for (actor, _) in of_vnodes().flat_map(DotSet::stored_actors) {
            if let Err(at) = actors.binary_search(&actor) {
                actors.insert(at, actor);
            }
        }
        let mut head = vec![of_vnodes().map(DotSet::version).max().unwrap_or(DOTS)];
        put_u64(&mut head, actors.len() as u64);
        actors.iter().for_each(|actor| actor.encode(&mut head));
        let mut out = Vec::new();
        for seen in &self.vnodes {
            put_u64(&mut out, u64::from(seen.keyspace.0));
            put_u64(&mut out, u64::from(seen.vnode.0));
            let dots = seen.dots.dots();
            // Twice the count, and whether more was seen in the lowest bit.
            put_u64(&mut out, (dots.stored_actors().len() as u64) << 1 | u64::from(seen.partial));
            for (actor, counters) in dots.stored_actors() {
                let at = actors.binary_search(&actor).unwrap_or_default();
                put_u64(&mut out, at as u64);
                counters.encode(&mut out);
            }
        }
        self.fold.encode(&mut out);
        (head, out)
    }

    /// Reads the quorums from the first vnode if that is a valid quorum entry. An outdated entry
    /// stays in the list, where it matches no vnode and ages out.
    fn take_quorum_entry(&mut self) {
        let is_entry = |it: &&SeenVnode| it.vnode.0 >= QUORUM_ENTRY && it.dots.is_empty();
        let entry = self.vnodes.first().filter(is_entry).filter(|entry| !entry.partial);
        let Some(quorums) = entry.and_then(|it| Quorums::from_number(it.keyspace.0)) else {
            return;
        };
        let entry = self.vnodes.remove(0);
        let (head, rest) = self.encode_parts();
        if entry.vnode.0 == checksum(&head, &rest) && !self.is_empty() {
            self.quorums = quorums;
        } else {
            self.vnodes.insert(0, entry);
        }
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let version = reader.u8("version of a session")?;
        check_version("session", version)?;
        let count = reader.count(Actor::MIN_BYTES, "number of actors")?;
        let mut actors: Vec<Actor> = Vec::with_capacity(count);
        for _ in 0..count {
            let actor = Actor::decode(&mut reader)?;
            if actors.last().is_some_and(|last| *last >= actor) {
                return Err(reader.invalid("order of actors"));
            }
            actors.push(actor);
        }
        let mut used = vec![false; actors.len()];
        let count = reader.count(MIN_VNODE_BYTES, "number of vnodes")?;
        let mut vnodes: Vec<SeenVnode> = Vec::with_capacity(count);
        for _ in 0..count {
            let seen = decode_vnode(&mut reader, &actors, &mut used)?;
            if vnodes.iter().any(|known| known.is(seen.keyspace, seen.vnode)) {
                return Err(reader.invalid("vnode of a session"));
            }
            vnodes.push(seen);
        }
        if used.contains(&false) {
            return Err(reader.invalid("actor of a session"));
        }
        if vnodes.iter().map(|seen| seen.dots.dots().version()).max().unwrap_or(DOTS) != version {
            return Err(reader.invalid("retired incarnations"));
        }
        let fold = Fold::decode(&mut reader)?;
        let mut session = Self { vnodes, fold, ..Self::default() };
        while reader.remaining() > 0 {
            session.positions.push(Position::decode(&mut reader)?);
        }
        session.take_quorum_entry();
        Ok(session)
    }
}

/// The vnode number of the quorum entry of a token with these other bytes.
fn checksum(head: &[u8], rest: &[u8]) -> u32 {
    QUORUM_ENTRY | (xxh3_64_with_seed(rest, xxh3_64(head)) >> 33) as u32
}

/// Fewest bytes of an encoded vnode: keyspace, number, count of actors.
const MIN_VNODE_BYTES: usize = 3;

fn decode_vnode(
    reader: &mut Reader<'_>,
    actors: &[Actor],
    used: &mut [bool],
) -> Result<SeenVnode, DecodeError> {
    let keyspace = KeyspaceId(reader.u32("keyspace of a session")?);
    let vnode = VnodeId(reader.u32("vnode of a session")?);
    let head = reader.u64("number of actors")?;
    let mut dots = DotSet::default();
    let mut next = 0;
    for _ in 0..head >> 1 {
        let at = reader.u32("actor of a vnode")? as usize;
        let counters = CounterSet::decode(reader)?;
        let actor = actors.get(at).filter(|_| at >= next);
        if !actor.is_some_and(|actor| dots.push_stored(*actor, counters)) {
            return Err(reader.invalid("actor of a vnode"));
        }
        next = at + 1;
        used[at] = true;
    }
    Ok(SeenVnode { keyspace, vnode, dots: dots.into(), partial: head & 1 == 1 })
}

/// The same dots, and where an actor's lie scattered, those between them that `known` has as well.
fn filled(dots: &Context, known: &Context) -> Context {
    let mut out = DotSet::default();
    dots.dots().closings().for_each(|(node, last)| _ = out.close(node, last));
    for (actor, counters) in dots.dots().actors() {
        let base = known.dots().base_of(actor);
        let (scattered, highest) = (counters.ranges().len() > MAX_RANGES, counters.highest());
        if scattered && highest <= base {
            out.insert_counters(actor, &CounterSet::up_to(highest));
        } else {
            out.insert_counters(actor, counters);
        }
    }
    out.into()
}

impl VnodeClock {
    /// Whether everything was applied that is in a context.
    #[must_use]
    pub fn has_all(&self, seen: &Context) -> bool {
        seen.seen.is_subset(&self.seen)
    }
}

/// A sealed session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionToken(Vec<u8>);

/// A session's token that is not accepted. Nothing was changed; begin a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionTokenError {
    /// The bytes are no token, or were cut.
    #[error("the session token is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// The authentication code does not fit.
    #[error("the session token was modified or was not issued by this cluster")]
    Forged,
}

impl SessionToken {
    /// Seals a session. Its caller has trimmed it.
    #[must_use]
    pub fn seal(key: &TokenKey, session: &Session) -> Self {
        let mut out = session.body();
        let code = code(key, &out);
        out.extend_from_slice(&code);
        Self(out)
    }

    /// Opens a token.
    ///
    /// # Errors
    /// See [`SessionTokenError`]. What [`Self::seal`] did not give under this key is never accepted.
    pub fn open(key: &TokenKey, token: &[u8]) -> Result<Session, SessionTokenError> {
        let what = "session";
        match token.first() {
            None => return Err(DecodeError::Truncated { at: 0, what }.into()),
            Some(&version) => check_version(what, version)?,
        }
        let Some((body, given)) = token.split_last_chunk::<MAC_BYTES>() else {
            return Err(DecodeError::Truncated { at: token.len(), what }.into());
        };
        if !key.verifies(given, |key| code(key, body)) {
            return Err(SessionTokenError::Forged);
        }
        Ok(Session::decode(body)?)
    }

    /// The token's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The token's bytes, owned.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

fn code(key: &TokenKey, body: &[u8]) -> [u8; MAC_BYTES] {
    let mut code = [0; MAC_BYTES];
    code.copy_from_slice(&blake3::keyed_hash(key.session(), body).as_bytes()[..MAC_BYTES]);
    code
}

#[cfg(test)]
mod tests {
    use meridian_types::{ConsistencyLevel, DcId, Incarnation, NodeId};

    use super::*;

    const KEYSPACE: KeyspaceId = KeyspaceId(1);

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter)
    }

    #[test]
    fn any_change_by_a_node_that_ignores_the_quorum_entry_invalidates_it() {
        let quorums = Quorums::after(ConsistencyLevel::LocalQuorum, DcId(2));
        let mut session = Session::default();
        session.note_in_quorums(KEYSPACE, VnodeId(1), [dot(1)], None, quorums);
        // To such a node the entry is an ordinary vnode.
        let (head, rest) = session.encode_parts();
        let entry = SeenVnode {
            keyspace: KeyspaceId(quorums.to_number().unwrap()),
            vnode: VnodeId(checksum(&head, &rest)),
            dots: Context::default(),
            partial: false,
        };
        let vnodes = vec![entry, session.vnodes[0].clone()];
        let old = Session { vnodes, ..Session::default() };
        assert_eq!(old.body(), session.body());
        assert_eq!(Session::decode(&old.body()), Ok(session));

        let mut branch = Session::default();
        branch.note(KEYSPACE, VnodeId(1), [dot(2)], None);
        let (mut noted, mut joined, mut trimmed) = (old.clone(), old.clone(), old);
        noted.note(KEYSPACE, VnodeId(1), [dot(2)], None);
        joined.join(&branch);
        trimmed.trim(SessionLimits { vnodes: 1, ..SessionLimits::default() });
        for changed in [noted, joined, trimmed] {
            let opened = Session::decode(&changed.body()).unwrap();
            assert_eq!(opened.quorums(), Quorums::default());
            assert_eq!(opened, changed);
        }
    }
}
