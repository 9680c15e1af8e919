//! A replica's part in retiring the ended incarnations of a node (rule 13).
//!
//! Every replica durably fences the incarnations and reports their dots. If the reports are equal, and
//! equal again when repeated, the incarnations are retired. Otherwise the fence is lifted until pulls
//! have made the replicas equal. A replica that was away learns the result with its next pull.
//!
//! INVARIANT: a clock marks an incarnation as retired only if its retirement record is stored.

use std::collections::BTreeMap;

use meridian_crdt::{Actor, Closing, DotSet, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::{
    EndedLives, Incarnation, KeyspaceId, Lives, Mutation, NodeId, Verdict, VnodeId, broken,
};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::records::{self, Fence};
use crate::node::LocalNode;
use crate::replica_state::{VnodeKind, VnodeState};
use crate::tables::Tables;
use crate::vnode::locks::Vnode;
use crate::vnode::retired::RetiredActors;
use crate::write::Writer;
use crate::write::guard::VnodeGuard;

/// Fences and retires incarnations.
pub(crate) struct Retirement<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) retired: &'a RetiredActors,
}

impl Retirement<'_> {
    pub(crate) fn writers(&self) -> BTreeMap<NodeId, Incarnation> {
        let mut writers = BTreeMap::new();
        for vnodes in self.tables.view().keyspaces.values() {
            for vnode in vnodes.each() {
                let dots = vnode.clock().dots();
                let written = dots.actors().map(|(actor, _)| (actor.node, actor.incarnation));
                for (node, life) in written.chain(dots.closings()) {
                    let last = writers.entry(node).or_insert(life);
                    *last = life.max(*last);
                }
            }
        }
        writers
    }

    pub(crate) fn closable(
        &self,
        EndedLives { node, last }: EndedLives,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        let has_open = |vnode: &Vnode| {
            let dots = vnode.clock().dots();
            let is_open = |life: &Incarnation| {
                *life <= last && !dots.is_closed(Actor { node, incarnation: *life })
            };
            let mut written = dots.actors().map(|(actor, _)| actor).filter(|it| it.node == node);
            if node == self.node.actor().node {
                !dots.is_empty()
                    && (self.node.ended().iter().any(is_open)
                        || written.any(|it| is_open(&it.incarnation)))
            } else {
                let closed = dots.closed(node);
                (closed.is_some() || written.next().is_some()) && closed < Some(last)
            }
        };
        self.tables.find_vnodes(after, limit, has_open)
    }

    pub(crate) fn lives(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.lives_where(keyspace, vnodes, ended, |_| true)
    }

    pub(crate) fn lives_again(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.lives_where(keyspace, vnodes, ended, |vnode| vnode.closings.knows(ended.node, round))
    }

    fn lives_where(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        may_say: impl Fn(&Vnode) -> bool,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        let of = |vnode: &VnodeId| {
            let locked = known.lock(*vnode);
            let says = locked.is_proven() && may_say(&locked);
            says.then(|| (*vnode, lives_in(&locked, ended)))
        };
        Ok(vnodes.iter().filter_map(of).collect())
    }

    pub(crate) fn fence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        let mut reports = Vec::with_capacity(vnodes.len());
        for vnode in vnodes {
            let mut locked = self.writer.lock(&known, *vnode)?;
            // A question of an earlier life may come late.
            let is_late =
                locked.closings.fence(ended.node).is_some_and(|fence| fence.last > ended.last);
            if is_late || !locked.is_proven() {
                continue;
            }
            let fence = locked.closings.next_fence(ended.node, ended.last);
            if locked.closings.fence(ended.node) != Some(fence) {
                let mut batch = WriteBatch::new();
                let key = records::fence_key(keyspace, *vnode, ended.node);
                batch.put(self.engine.records(), key, records::fence_to_bytes(fence));
                locked.write_unseen(batch)?;
            }
            locked.closings.fenced(ended.node, fence, round);
            reports.push((*vnode, lives_in(&locked, ended)));
        }
        self.engine.sync()?;
        Ok(reports)
    }

    pub(crate) fn end_round(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
        verdict: Verdict,
    ) -> Result<(), StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        for vnode in vnodes {
            let mut locked = self.writer.lock(&known, *vnode)?;
            if !locked.closings.knows(ended.node, round) {
                continue;
            }
            match verdict {
                Verdict::Close => self.close_lives(&mut locked, ended)?,
                Verdict::LiftAll => self.lift(&mut locked, ended.node, None)?,
                Verdict::Lift => {
                    let before = locked.closings.fence(ended.node).and_then(|fence| fence.before);
                    let left = before.map(|last| Fence { last, before: None });
                    self.lift(&mut locked, ended.node, left)?;
                }
            }
        }
        match verdict {
            Verdict::Close => self.engine.sync(),
            Verdict::LiftAll | Verdict::Lift => Ok(()),
        }
    }

    pub(crate) fn meet(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
        closings: &[Closing],
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let mut locked = self.writer.lock(&vnodes, vnode)?;
        for closing in closings {
            self.hear_of(&mut locked, closing)?;
        }
        for (actor, counters) in peer.dots().actors() {
            if !locked.clock().dots().is_closed(actor) || broken(Mutation::PullWhatIsVoid) {
                continue;
            }
            let known = self.retired.closing_of(locked.id(), actor.node)?;
            let applied = known.as_ref().and_then(|known| known.applied.counters(actor));
            if applied.is_none_or(|applied| !counters.is_subset(applied)) {
                return Err(StoreError::Fenced { keyspace, vnode, actor });
            }
        }
        Ok(())
    }

    pub(crate) fn applied(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<DotSet, StoreError> {
        let clock = self.tables.clock(keyspace, vnode);
        let mut applied = clock.dots().counted();
        for (node, last) in clock.dots().closings() {
            applied.union_with(&self.applied_of_closed((keyspace, vnode), node, last)?);
        }
        Ok(applied)
    }

    /// What of a node's lives was applied here.
    fn applied_of(
        &self,
        vnode: &Vnode,
        EndedLives { node, last }: EndedLives,
    ) -> Result<DotSet, StoreError> {
        let lives = vnode.clock().dots().lives_up_to(node, last);
        let mut applied = lives.counted();
        if let Some(closed) = lives.closed(node) {
            applied.union_with(&self.applied_of_closed(vnode.id(), node, closed)?);
        }
        Ok(applied)
    }

    /// What was applied here of a node's closed lives, the last of which the clock names. The record may be of later ones as
    /// well: these were heard of by a pull that has not brought everything yet.
    fn applied_of_closed(
        &self,
        vnode: (KeyspaceId, VnodeId),
        node: NodeId,
        last: Incarnation,
    ) -> Result<DotSet, StoreError> {
        let known = self.retired.closing_of(vnode, node)?;
        Ok(known.map(|known| known.applied.lives_up_to(node, last)).unwrap_or_default())
    }

    /// Closes lives of which everything is here.
    fn close_lives(&self, vnode: &mut VnodeGuard<'_>, ended: EndedLives) -> Result<(), StoreError> {
        let EndedLives { node, last } = ended;
        let (keyspace, id) = vnode.id();
        let applied = self.applied_of(vnode, ended)?;
        let mut clock = VnodeClock::clone(vnode.clock());
        if !clock.close(node, last) {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        let closing = Closing { node, last, applied };
        batch.put(
            self.engine.records(),
            records::closing_key(keyspace, id, node),
            closing.to_bytes(),
        );
        batch.put(self.engine.records(), records::clock_key(keyspace, id), clock.to_bytes());
        batch.delete(self.engine.records(), records::fence_key(keyspace, id, node));
        vnode.write(batch)?;
        vnode.clock_stored(true);
        vnode.passing.interferences += 1;
        vnode.replace(clock);
        // Contexts may now be stripped, and counters folded.
        vnode.ask_for_pass();
        Ok(())
    }

    fn lift(
        &self,
        vnode: &mut VnodeGuard<'_>,
        node: NodeId,
        left: Option<Fence>,
    ) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let key = records::fence_key(keyspace, id, node);
        let mut batch = WriteBatch::new();
        match left {
            Some(fence) => batch.put(self.engine.records(), key, records::fence_to_bytes(fence)),
            None => batch.delete(self.engine.records(), key),
        }
        vnode.write_unseen(batch)?;
        vnode.closings.lifted(node, left);
        Ok(())
    }

    /// Takes over a closing that a peer knows.
    fn hear_of(&self, vnode: &mut VnodeGuard<'_>, closing: &Closing) -> Result<(), StoreError> {
        let Closing { node, last, applied: theirs } = closing;
        if *node == self.node.actor().node
            && *last >= self.node.actor().incarnation
            && !broken(Mutation::GoOnInClosedLife)
        {
            self.node.end_retired_incarnation(*last)?;
            let (keyspace, vnode) = vnode.id();
            return Err(StoreError::Fenced { keyspace, vnode, actor: self.node.actor() });
        }
        let ended = EndedLives { node: *node, last: *last };
        if vnode.clock().dots().closed(*node) >= Some(*last) {
            return Ok(());
        }
        let (keyspace, id) = vnode.id();
        let mine = self.applied_of(vnode, ended)?;
        if !mine.is_subset(theirs) && !broken(Mutation::KeepClockWithVoidDots) {
            self.begin_anew(vnode)?;
            let actor = Actor { node: *node, incarnation: *last };
            return Err(StoreError::Fenced { keyspace, vnode: id, actor });
        }
        // A loose entry of these lives has yet to be met by somebody who has it, or saw it go.
        if mine == *theirs && !vnode.may_have_orphans() {
            return self.close_lives(vnode, ended);
        }
        if self.retired.closing_of((keyspace, id), *node)?.is_none_or(|known| known.last < *last) {
            let mut batch = WriteBatch::new();
            let key = records::closing_key(keyspace, id, *node);
            batch.put(self.engine.records(), key, closing.to_bytes());
            vnode.write_unseen(batch)?;
        }
        vnode.closings.heard(*node, *last);
        Ok(())
    }

    /// What is void had an effect here: rows may lack what it had replaced. The next start goes on
    /// as after the loss of a table (`recovery/data_loss.rs`), and should be soon.
    fn begin_anew(&self, vnode: &mut VnodeGuard<'_>) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let begun = VnodeState::begun(VnodeKind::Rebuilding, self.node.actor().incarnation);
        let state = VnodeState { resetting: true, ..begun };
        let mut batch = WriteBatch::new();
        vnode.passing.stream = None;
        batch.delete(self.engine.records(), records::stream_key(keyspace, id));
        batch.delete(self.engine.records(), records::clock_key(keyspace, id));
        batch.put(self.engine.records(), records::state_key(keyspace, id), state.to_bytes());
        vnode.write_unseen(batch)?;
        self.engine.sync()?;
        let why = format!(
            "vnode {id} of keyspace {keyspace} has writes that all other replicas discarded; \
             restart the node to rebuild it"
        );
        self.engine.request_restart(why);
        Ok(())
    }
}

fn lives_in(vnode: &Vnode, EndedLives { node, last }: EndedLives) -> Lives {
    let lives = vnode.clock().dots().lives_up_to(node, last);
    let fenced = vnode.closings.fence(node).is_some();
    Lives { digest: lives.digest(), closed: lives.closed(node), fenced }
}
