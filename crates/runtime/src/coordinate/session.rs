//! Session guarantees: what a request must observe, and what its session has seen afterwards.
//!
//! A read at any level is answered by a replica whose clock has everything that the session has
//! seen of the vnode, and a write gets its dot from such a replica. A replica that is behind waits
//! briefly and then leaves the request to others. See `docs/consistency.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{
    Context, Delta, Dot, Quorums, Session, SessionLimits, SessionToken, SessionTokenError,
    TokenKey, VnodeClock,
};
use meridian_service::{InSession, RequestError};
use meridian_types::{
    ConsistencyLevel, DcId, KeyspaceId, Mutation, RowKey, SplitVnode, VnodeId, broken,
};
use parking_lot::Mutex;

use super::positions::Positions;
use crate::cluster::KeyspaceView;
use crate::env::{Env, invalid};
use crate::repair::Completeness;

/// The session of a request, if it has one.
pub(crate) type MaybeSession<'a> = Option<&'a OpenSession>;

/// A session while one of its requests is served. The parts of a request can run concurrently.
pub(crate) struct OpenSession {
    seen: Mutex<Session>,
    /// Changes only while `seen` is locked.
    positions: Mutex<Positions>,
    completeness: Arc<Completeness>,
    limits: SessionLimits,
    /// This node's datacenter, which local levels refer to.
    dc: DcId,
    /// The number of splits of this node's ring. The session may name vnodes of other rings too.
    splits: u8,
}

/// What a read or write of a vnode must observe.
pub(crate) struct Need {
    /// The level at which to read. It is raised if the token no longer lists the vnode's dots.
    pub(crate) level: ConsistencyLevel,
    /// The dots that the answering replica must have, if the token lists them.
    pub(crate) dots: Option<Context>,
}

impl OpenSession {
    pub(crate) fn open(
        key: &TokenKey,
        tokens: &[Bytes],
        env: &Env,
        completeness: &Arc<Completeness>,
    ) -> Result<Self, RequestError> {
        if tokens.len() > InSession::MAX_TOKENS {
            let why =
                format!("{} tokens; at most {} are allowed", tokens.len(), InSession::MAX_TOKENS);
            return Err(invalid("session", why));
        }
        let session = Self {
            seen: Mutex::default(),
            positions: Mutex::new(Positions::START),
            completeness: Arc::clone(completeness),
            limits: env.options().session,
            dc: env.dc(),
            splits: env.options().topology.splits(),
        };
        tokens.iter().try_for_each(|token| session.join(key, token))?;
        Ok(session)
    }

    fn name(&self, vnode: VnodeId) -> SplitVnode {
        SplitVnode { vnode, splits: self.splits }
    }

    /// Encodes the token, for the next request or for a node that serves a part of this one.
    pub(crate) fn seal(&self, key: &TokenKey) -> Bytes {
        let mut seen = self.seen.lock();
        if !seen.is_empty() {
            seen.positions = self.positions.lock().for_token(&self.completeness, self.dc);
        }
        seen.trim(self.limits);
        SessionToken::seal(key, &seen).into_bytes().into()
    }

    /// Merges the token that another node returned for a part of this request.
    pub(crate) fn join(&self, key: &TokenKey, token: &[u8]) -> Result<(), SessionTokenError> {
        let (theirs, mut seen) = (SessionToken::open(key, token)?, self.seen.lock());
        seen.join(&theirs);
        if !theirs.is_empty() {
            self.positions.lock().join(Positions::of_token(theirs.positions));
        }
        Ok(())
    }

    pub(crate) fn need(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> Need {
        let dots = self.seen.lock().seen_across_splits(keyspace, self.name(vnode));
        Need { level: if dots.is_some() { level } else { self.level_for_folded(level) }, dots }
    }

    /// The level that satisfies `level` and finds what the session has seen of folded vnodes.
    pub(crate) fn level_for_folded(&self, level: ConsistencyLevel) -> ConsistencyLevel {
        let seen = self.seen.lock();
        let is_local = matches!(level, ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum);
        match is_local && self.positions.lock().are_reached(&self.completeness) {
            true => ConsistencyLevel::LocalQuorum,
            false => seen.quorums().read_level(level, self.dc),
        }
    }

    /// Splits off the session of one write to a vnode; [`Self::merge`] it afterwards. It is never
    /// folded, so the leading replica can always wait for its dots.
    ///
    /// If the vnode is folded here, the new session is empty and comes with a level. The caller must
    /// first read the rows that it will write at that level, in the new session.
    pub(crate) fn split_for_write(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> (Self, Option<ConsistencyLevel>) {
        let seen = self.seen.lock().only_across_splits(keyspace, self.name(vnode));
        let reread_at = seen.is_none().then(|| self.level_for_folded(read_level(level)));
        let limits = SessionLimits { vnodes: 1, bytes: usize::MAX };
        let (seen, positions) =
            (Mutex::new(seen.unwrap_or_default()), Mutex::new(self.positions.lock().clone()));
        (
            Self { seen, positions, completeness: Arc::clone(&self.completeness), limits, ..*self },
            reread_at,
        )
    }

    /// Adds what the session of one write has seen.
    pub(crate) fn merge(&self, part: Self) {
        let (mut merged, mut seen) = (part.seen.into_inner(), self.seen.lock());
        // In this order the written vnode becomes the most recent one.
        merged.join(&seen);
        *seen = merged;
        self.positions.lock().join(part.positions.into_inner());
        self.bound(&mut seen);
    }

    /// What was seen of some of a keyspace's vnodes, or nothing where not all of it is remembered.
    pub(crate) fn needs(
        &self,
        keyspace: KeyspaceId,
        wanted: impl Fn(VnodeId) -> bool,
    ) -> Option<Vec<(VnodeId, Context)>> {
        let seen = self.seen.lock();
        if seen.is_folded() {
            return None;
        }
        let noted = seen.vnodes(keyspace).map(SplitVnode::from_tagged);
        let vnodes = noted.flat_map(|noted| noted.in_ring(self.splits)).filter(|it| wanted(*it));
        let dots = BTreeSet::from_iter(vnodes).into_iter().filter_map(|vnode| {
            let dots = seen.seen_across_splits(keyspace, self.name(vnode));
            Some((vnode, dots.filter(|dots| !dots.is_empty())?))
        });
        Some(dots.collect())
    }

    /// Notes a write of the session that was acknowledged at `level`.
    pub(crate) fn note_written(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dot: Dot,
        level: ConsistencyLevel,
    ) {
        if !broken(Mutation::SessionWithoutWrites) {
            self.note(keyspace, vnode, [dot], None, level);
        }
    }

    /// Notes the writes of a transaction or, if it has none, the clock at which it read.
    pub(crate) fn note_transaction(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        group: &[(RowKey, Delta)],
        clock: &VnodeClock,
        level: ConsistencyLevel,
    ) {
        if group.is_empty() {
            self.note_clock(keyspace, vnode, clock, read_level(level));
        }
        for (_, delta) in group {
            self.note_written(keyspace, vnode, delta.entry.dot, level);
        }
    }

    /// Notes what the session read or wrote at `level`. `known`: see [`Session::note`].
    pub(crate) fn note(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dots: impl IntoIterator<Item = Dot>,
        known: Option<&Context>,
        level: ConsistencyLevel,
    ) {
        let mut seen = self.seen.lock();
        let vnode = self.name(vnode).tagged();
        seen.note_in_quorums(keyspace, vnode, dots, known, self.served_at(level));
        self.bound(&mut seen);
    }

    /// Notes that the session read at `level` from a replica with this clock.
    pub(crate) fn note_clock(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        clock: &VnodeClock,
        level: ConsistencyLevel,
    ) {
        let mut seen = self.seen.lock();
        let vnode = self.name(vnode).tagged();
        seen.note_all(keyspace, vnode, &clock.to_context(), self.served_at(level));
        self.bound(&mut seen);
    }

    /// Notes an answer that also depends on rows that it does not show.
    pub(crate) fn note_keyspace(&self, keyspace: &KeyspaceView, level: ConsistencyLevel) {
        let vnodes = keyspace.placement.vnode_count().vnodes().map(|it| self.name(it).tagged());
        self.seen.lock().note_unlisted(keyspace.def.id, vnodes, self.served_at(level));
    }

    /// Notes that the session has seen something at `level`, and returns the quorums that find it.
    fn served_at(&self, level: ConsistencyLevel) -> Quorums {
        let (quorums, local) = (Quorums::after(level, self.dc), ConsistencyLevel::LocalQuorum);
        if quorums.read_level(local, self.dc) != local {
            *self.positions.lock() = Positions::UNKNOWN;
        }
        quorums
    }

    /// Trims only now and then, because a page touches one vnode after another.
    fn bound(&self, seen: &mut Session) {
        if seen.len() > 2 * self.limits.vnodes {
            seen.trim(self.limits);
        }
    }
}

/// The level at which a write reads the current value.
pub(crate) fn read_level(level: ConsistencyLevel) -> ConsistencyLevel {
    match level {
        ConsistencyLevel::Any => ConsistencyLevel::One,
        other => other,
    }
}

/// The error of a request at `level` whose read ran at `asked`. If the session raised the level, the
/// error names the session as the cause.
pub(crate) fn raised_read_error(
    level: ConsistencyLevel,
    asked: ConsistencyLevel,
    error: RequestError,
) -> RequestError {
    if asked == level {
        return error;
    }
    match error {
        RequestError::Unavailable { .. }
        | RequestError::Timeout { .. }
        | RequestError::Failed { .. } => RequestError::SessionBehind { level },
        other => other,
    }
}
