//! This node's role in reconfiguring a vnode's Paxos group, as a new or an old acceptor.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::join_all;
use meridian_register::{
    Encoded, Founding, FoundingReply, HandOver, KeptRegister, Membership, RegisterReply,
    RegisterRequest, Scope, Seat, answer_to_successor, join_votes,
};
use meridian_store::{KeptVotes, RegisterError};
use meridian_types::varint::DecodeError;
use meridian_types::{Epoch, KeyspaceId, Millis, NodeId, ReadClass, TableId, VnodeId};

use super::Acceptor;
use crate::env::Spawner;
use crate::paxos::key::RegisterGroup;

pub(crate) const SCOPES: [Scope; 2] = [Scope::Datacenter, Scope::Cluster];

/// Bytes of votes in one message.
const PAGE_BYTES: usize = 1 << 20;

/// How long a new acceptor may take to pull a vnode's register state, in milliseconds.
pub(crate) const SEAT_MS: u64 = 30_000;

impl Acceptor {
    /// Joins the new group once this node has the old acceptors' state.
    pub(super) async fn take_seat(
        self: &Arc<Self>,
        of: RegisterGroup,
        from: Option<Founding>,
        to: Founding,
    ) -> RegisterReply {
        let (me, life) = (self.env.id(), self.registers.life());
        let is_forced = from.as_ref().is_some_and(|from| from.forces(&to));
        let mut mine = None;
        if let Ok(mut hand_over) = HandOver::between(from.as_ref(), &to, me, life)
            && (!is_forced || self.pull_rows(of, &to).await)
        {
            let deadline = self.env.now().plus(SEAT_MS);
            let sources: Vec<_> = hand_over.open().collect();
            let pulls = sources.into_iter().map(|source| {
                let (from, to) = (from.clone(), to.clone());
                async move { (source, self.pull_registers(source, of, (from, to), deadline).await) }
            });
            for (source, status) in join_all(pulls).await {
                mine = mine.or(status.and_then(|it| hand_over.pulled_from(source, &it)));
            }
        }
        let is_unnamed = !to.is_fully_named();
        let seated = self.off_thread(move |this| this.sit(of, &to, mine)).await;
        self.joined_unnamed.fetch_or(is_unnamed, Ordering::AcqRel);
        match seated {
            Ok(Ok(membership)) => RegisterReply::Founding(FoundingReply { life, membership }),
            Ok(Err(error)) => {
                self.health.note_storage_error(&error);
                RegisterReply::Failed(error.to_string())
            }
            Err(aborted) => RegisterReply::Failed(aborted.to_string()),
        }
    }

    /// After the loss of a majority, an acknowledged decision may survive only in one replica's rows.
    async fn pull_rows(&self, of: RegisterGroup, group: &Founding) -> bool {
        // A rebuild pulls them before the replica counts in reads.
        if self.store.standing(of.keyspace, of.vnode).kind().is_unproven() {
            return true;
        }
        let (peers, vnodes) =
            (group.acceptors.nodes().filter(|it| *it != self.env.id()), [of.vnode]);
        let pulls = Vec::from_iter(
            peers.map(|peer| self.anti_entropy.pull_many(peer, of.keyspace, &vnodes)),
        );
        join_all(pulls).await.iter().all(Result::is_ok)
    }

    fn sit(
        &self,
        of: RegisterGroup,
        to: &Founding,
        seat: Option<Seat>,
    ) -> Result<Membership, RegisterError> {
        self.registers.change_seat(of.kept(), |stored| {
            let mut membership = read_membership(stored.as_ref())?;
            let changed = seat.is_some_and(|seat| membership.sit(to, seat));
            Ok((changed.then(|| membership.to_bytes()), membership))
        })
    }

    /// Durably merges all of an old acceptor's state. Returns that acceptor's status from before
    /// the transfer, or `None` if the transfer was incomplete.
    async fn pull_registers(
        self: &Arc<Self>,
        source: NodeId,
        of: RegisterGroup,
        (from, to): (Option<Founding>, Founding),
        deadline: Millis,
    ) -> Option<Membership> {
        let RegisterGroup { keyspace, vnode, scope } = of;
        let (mut status, mut after) = (None, None);
        loop {
            let (from, to) = (from.clone(), to.clone());
            let request = RegisterRequest::Pull { keyspace, vnode, scope, from, to, after };
            let page = self.ask_acceptor(None, source, request, deadline);
            let (_, reply) = self.unless_silent(source, page).await;
            let Some(RegisterReply::Pulled { membership, registers }) = reply else { return None };
            status.get_or_insert(membership);
            let Some(KeptRegister { table, key, .. }) = registers.last() else {
                // The source votes no more, and has the receipts of the IDs that its registers dropped.
                let copy = self.anti_entropy.copy_receipts_of(source, keyspace, vnode);
                return copy.await.ok().and(status);
            };
            after = Some((*table, key.clone()));
            if source == self.env.id() {
                continue;
            }
            let kept =
                |it: KeptRegister| KeptVotes { table: it.table, key: it.key, votes: it.votes };
            let votes: Vec<_> = registers.into_iter().map(kept).collect();
            let joined =
                self.off_thread(move |this| this.registers.join(of.kept(), &votes, join_votes));
            self.health.check_job(joined.await)?;
        }
    }

    /// Leaves the old group, if this node is in it, and returns a page of its state.
    pub(super) fn answer_to_pull(
        &self,
        of: RegisterGroup,
        (from, to): (Option<&Founding>, &Founding),
        after: Option<(TableId, Bytes)>,
    ) -> Result<RegisterReply, RegisterError> {
        let left = |stored: Option<Bytes>| answer_to_successor(stored.as_ref(), from, to);
        let membership = self.registers.change_seat(of.kept(), left)?;
        let after = after.as_ref().map(|(table, key)| (*table, &key[..]));
        let page = self.registers.page(of.kept(), after, PAGE_BYTES)?.into_iter();
        let kept = |it: KeptVotes| KeptRegister { table: it.table, key: it.key, votes: it.votes };
        Ok(RegisterReply::Pulled { membership, registers: page.map(kept).collect() })
    }

    /// Whether this node may agree to bootstrap a vnode's registers. It may not if the vnode is
    /// about to leave, because the new owner would not learn of it.
    pub(super) fn may_begin_registers(&self, of: RegisterGroup) -> bool {
        if !self.cluster.has_changed(of.keyspace) {
            return true;
        }
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(of.keyspace) else { return false };
        let ownership = keyspace.placement.replicas(of.vnode).ownership(self.env.dc());
        let fence = self.store.gate(of.keyspace, of.vnode).map_or(Epoch(0), |gate| gate.fence);
        ownership.is_some_and(|it| {
            it.held.contains(self.env.id()) && fence <= it.alone.max(it.held.since)
        })
    }

    /// Whether this node may join a provisional group. A replica that lost its disk may have voted
    /// there, so it first recovers the rows, which hold every acknowledged decision.
    pub(super) fn may_join_provisional(&self, of: RegisterGroup) -> bool {
        let class = match of.scope {
            Scope::Datacenter => ReadClass::Local,
            Scope::Cluster => ReadClass::Global,
        };
        self.may_begin_registers(of) && self.store.standing(of.keyspace, of.vnode).answers(class)
    }

    /// The known Paxos groups of some vnodes. Waits for the disk.
    pub(super) fn foundings(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Scope, Founding)>, RegisterError> {
        let mut known = Vec::new();
        for (vnode, scope) in vnodes.iter().flat_map(|vnode| SCOPES.map(|scope| (*vnode, scope))) {
            let part = self.part_in(RegisterGroup { keyspace, vnode, scope })?;
            known.extend(part.founding.map(|founding| (vnode, scope, founding)));
        }
        Ok(known)
    }

    pub(crate) fn part_in(&self, of: RegisterGroup) -> Result<Membership, RegisterError> {
        self.registers
            .change_seat(of.kept(), |stored| Ok((None, read_membership(stored.as_ref())?)))
    }
}

pub(crate) fn read_membership(stored: Option<&Bytes>) -> Result<Membership, DecodeError> {
    stored.map_or_else(|| Ok(Membership::default()), Membership::from_bytes)
}
