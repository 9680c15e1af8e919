//! Closing the ended lives of a node in a vnode (rule 13): what its replicas do for it.
//!
//! The node has all replicas fence the lives, and report what they have of them: durably, and from
//! then on nothing comes to that ([`Store::fence`]). Where all have the same, and say so once more
//! ([`Store::lives_again`]), the lives are closed; otherwise the fence is lifted until pulls have made
//! the replicas equal ([`Store::end_round`]). Who was away hears of it in its next pull
//! ([`Store::meet`]).
//!
//! INVARIANT: a clock names lives as closed only where the record of the closing is, which says what
//! of them was applied.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use meridian_crdt::{Actor, Closing, Dot, DotSet, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::{
    EndedLives, Incarnation, KeyspaceId, Lives, Mutation, NodeId, Verdict, VnodeId, broken,
};

use crate::error::StoreError;
use crate::format::records::{self, ENDED_KEY};
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::vnode::locks::Vnode;
use crate::vnode::replica_state::{VnodeKind, VnodeState};
use crate::vnode::retirement_fences::{Fence, Gate};

impl Store {
    /// All lives of this node before the present one.
    #[must_use]
    pub fn ended_lives(&self) -> EndedLives {
        let Actor { node, incarnation } = self.inner.actor;
        EndedLives { node, last: Incarnation(incarnation.0.saturating_sub(1)) }
    }

    /// The nodes that wrote to vnodes of this replica, and the last life of each that is known for it.
    #[must_use]
    pub fn writers(&self) -> BTreeMap<NodeId, Incarnation> {
        let mut writers = BTreeMap::new();
        for vnodes in self.inner.view.load().keyspaces.values() {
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

    /// Vnodes in which a node has ended lives that are not closed, behind `after`, at most `limit`. Of another node than this
    /// one these are all that it wrote to before the last of them was closed: it may have lives there of which nothing is left.
    #[must_use]
    pub fn closable(
        &self,
        EndedLives { node, last }: EndedLives,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        let inner = &*self.inner;
        let has_open = |vnode: &Vnode| {
            let dots = vnode.clock().dots();
            let is_open = |life: &Incarnation| {
                *life <= last && !dots.is_closed(Actor { node, incarnation: *life })
            };
            let mut written = dots.actors().map(|(actor, _)| actor).filter(|it| it.node == node);
            if node == inner.actor.node {
                !dots.is_empty()
                    && (inner.ended.iter().any(is_open)
                        || written.any(|it| is_open(&it.incarnation)))
            } else {
                let closed = dots.closed(node);
                (closed.is_some() || written.next().is_some()) && closed < Some(last)
            }
        };
        let view = inner.view.load_full();
        let from = after.map_or(KeyspaceId(0), |(keyspace, _)| keyspace);
        let mut found = Vec::new();
        for (keyspace, vnodes) in view.keyspaces.range(from..) {
            let behind = after.filter(|(last, _)| last == keyspace).map(|(_, vnode)| vnode);
            let some = vnodes.find(behind, limit - found.len(), has_open);
            found.extend(some.into_iter().map(|vnode| (*keyspace, vnode)));
        }
        found
    }

    /// What this replica has of ended lives. Of vnodes that it cannot prove, nothing.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn lives(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.lives_where(keyspace, vnodes, ended, |_| true)
    }

    /// What this replica reported in a round, of vnodes where that holds still: it has lost nothing since, and nobody who had
    /// has pulled from it.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn lives_again(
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
        let known = self.inner.vnodes_with(keyspace, vnodes)?;
        let of = |vnode: &VnodeId| {
            let locked = known.lock(*vnode);
            let says = self.inner.is_proven(&locked) && may_say(&locked);
            says.then(|| (*vnode, lives_in(&locked, ended)))
        };
        Ok(vnodes.iter().filter_map(of).collect())
    }

    /// Takes nothing of ended lives any more that is not here, and reports what is: both durable when
    /// it returns. `round` names the report. Of vnodes that it cannot prove, nothing.
    ///
    /// # Errors
    /// The storage engine refuses: nothing is reported, and some of the fences may stand.
    pub fn fence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        let inner = &*self.inner;
        let known = inner.vnodes_with(keyspace, vnodes)?;
        let mut reports = Vec::with_capacity(vnodes.len());
        for vnode in vnodes {
            let mut locked = known.lock(*vnode);
            inner.check_open()?;
            // A question of an earlier life may come late.
            let is_late =
                locked.closings.fence(ended.node).is_some_and(|fence| fence.last > ended.last);
            if is_late || !inner.is_proven(&locked) {
                continue;
            }
            let fence = locked.closings.next_fence(ended.node, ended.last);
            if locked.closings.fence(ended.node) != Some(fence) {
                let mut batch = WriteBatch::new();
                let key = records::fence_key(keyspace, *vnode, ended.node);
                batch.put(&inner.clocks, key, records::fence_to_bytes(fence));
                inner.write(batch, Carried::default())?;
            }
            locked.closings.fenced(ended.node, fence, round);
            reports.push((*vnode, lives_in(&locked, ended)));
        }
        self.sync()?;
        Ok(reports)
    }

    /// Ends a round: closes the lives, or lifts the fence. Who does not know the round any more does
    /// nothing: it has lost something since, or somebody who had pulled from it in full. What is closed is durable when
    /// it returns: peers hear of it, and a crash must not make this replica the one that does not know.
    ///
    /// # Errors
    /// The storage engine refuses: the vnodes before the one that failed are through.
    pub fn end_round(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
        verdict: Verdict,
    ) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let known = inner.vnodes_with(keyspace, vnodes)?;
        for vnode in vnodes {
            let mut locked = known.lock(*vnode);
            inner.check_open()?;
            if !locked.closings.knows(ended.node, round) {
                continue;
            }
            match verdict {
                Verdict::Close => inner.close_lives(&mut locked, ended)?,
                Verdict::LiftAll => inner.lift(&mut locked, ended.node, None)?,
                Verdict::Lift => {
                    let before = locked.closings.fence(ended.node).and_then(|fence| fence.before);
                    let left = before.map(|last| Fence { last, before: None });
                    inner.lift(&mut locked, ended.node, left)?;
                }
            }
        }
        match verdict {
            Verdict::Close => self.sync(),
            Verdict::LiftAll | Verdict::Lift => Ok(()),
        }
    }

    /// To be called with every page of a pull before it is joined: takes over what the peer knows of
    /// closed lives, and looks whether its clock has anything that is void.
    ///
    /// # Errors
    /// [`StoreError::Fenced`]: the pull must end here. Where what is void had an effect on this
    /// replica, the vnode begins anew with the next start, and so does a node whose present life is closed. That start
    /// should be soon ([`Self::must_stop`]).
    pub fn meet(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
        closings: &[Closing],
    ) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let mut locked = vnodes.lock(vnode);
        inner.check_open()?;
        for closing in closings {
            inner.hear_of(&mut locked, closing)?;
        }
        for (actor, counters) in peer.dots().actors() {
            if !locked.clock().dots().is_closed(actor) || broken(Mutation::PullWhatIsVoid) {
                continue;
            }
            let known = inner.closing_of(locked.id(), actor.node)?;
            let applied = known.as_ref().and_then(|known| known.applied.counters(actor));
            if applied.is_none_or(|applied| !counters.is_subset(applied)) {
                return Err(StoreError::Fenced { keyspace, vnode, actor });
            }
        }
        Ok(())
    }

    /// The dots of a vnode that were applied, those of closed lives as well.
    ///
    /// # Errors
    /// A record that cannot be read.
    pub fn applied(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Result<DotSet, StoreError> {
        let clock = self.clock(keyspace, vnode);
        let mut applied = clock.dots().counted();
        for (node, last) in clock.dots().closings() {
            applied.union_with(&self.inner.applied_of_closed((keyspace, vnode), node, last)?);
        }
        Ok(applied)
    }
}

fn lives_in(vnode: &Vnode, EndedLives { node, last }: EndedLives) -> Lives {
    let lives = vnode.clock().dots().lives_up_to(node, last);
    let fenced = vnode.closings.fence(node).is_some();
    Lives { digest: lives.digest(), closed: lives.closed(node), fenced }
}

impl Inner {
    /// The record of what was closed.
    pub(crate) fn closing_of(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        node: NodeId,
    ) -> Result<Option<Closing>, StoreError> {
        let stored = self.clocks.get_latest(&records::closing_key(keyspace, vnode, node))?;
        let closing = stored.map(|bytes| Closing::from_bytes(node, &bytes)).transpose();
        closing.map_err(|cause| {
            StoreError::record(
                format!("retirement record of node id {node} in vnode {vnode}"),
                &cause,
            )
        })
    }

    /// Whether a write was applied: of closed lives the clock has also what never will be.
    pub(crate) fn has_applied(&self, vnode: &Vnode, dot: Dot) -> Result<bool, StoreError> {
        if !vnode.clock().dots().is_closed(dot.actor) {
            return Ok(vnode.clock().contains(dot));
        }
        let known = self.closing_of(vnode.id(), dot.actor.node)?;
        Ok(known.is_some_and(|known| known.applied.contains(dot)))
    }

    /// The closings that a clock names and a puller's does not.
    pub(crate) fn closings_for(
        &self,
        vnode: (KeyspaceId, VnodeId),
        clock: &VnodeClock,
        puller: &VnodeClock,
    ) -> Result<Vec<Closing>, StoreError> {
        let closings = clock.dots().closings();
        let news = closings.filter(|(node, last)| puller.dots().closed(*node) < Some(*last));
        let records = news.map(|(node, _)| self.closing_of(vnode, node));
        Ok(records.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    }

    /// Refuses dots that the clock does not have and that may be void, or are: to be called under
    /// the vnode's lock before they are stored.
    pub(crate) fn refuse_fenced(&self, vnode: &Vnode, news: &DotSet) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let refused = |actor| Err(StoreError::Fenced { keyspace, vnode: id, actor });
        for (node, last) in news.closings() {
            let actor = Actor { node, incarnation: last };
            if vnode.closings.gate(actor) != Gate::Closed {
                return refused(actor);
            }
        }
        if vnode.closings.is_open() || broken(Mutation::ApplyDespiteFence) {
            return Ok(());
        }
        for (actor, counters) in news.actors() {
            let may_come = match vnode.closings.gate(actor) {
                Gate::Open => true,
                Gate::Fenced => false,
                Gate::Closed => {
                    let known = self.closing_of((keyspace, id), actor.node)?;
                    let applied = known.as_ref().and_then(|known| known.applied.counters(actor));
                    applied.is_some_and(|applied| counters.is_subset(applied))
                }
            };
            if !may_come {
                return refused(actor);
            }
        }
        Ok(())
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
        let known = self.closing_of(vnode, node)?;
        Ok(known.map(|known| known.applied.lives_up_to(node, last)).unwrap_or_default())
    }

    /// Closes lives of which everything is here.
    fn close_lives(&self, vnode: &mut Vnode, ended: EndedLives) -> Result<(), StoreError> {
        let EndedLives { node, last } = ended;
        let (keyspace, id) = vnode.id();
        let applied = self.applied_of(vnode, ended)?;
        let mut clock = VnodeClock::clone(vnode.clock());
        if !clock.close(node, last) {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        let closing = Closing { node, last, applied };
        batch.put(&self.clocks, records::closing_key(keyspace, id, node), closing.to_bytes());
        batch.put(&self.clocks, records::clock_key(keyspace, id), clock.to_bytes());
        batch.delete(&self.clocks, records::fence_key(keyspace, id, node));
        self.write_in(vnode, batch, Carried::default())?;
        vnode.clock_stored(true);
        vnode.replace(clock);
        // Rows may remember what only a gap in these lives kept from the base.
        vnode.forgetting.set_debris(true);
        Ok(())
    }

    fn lift(&self, vnode: &mut Vnode, node: NodeId, left: Option<Fence>) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let key = records::fence_key(keyspace, id, node);
        let mut batch = WriteBatch::new();
        match left {
            Some(fence) => batch.put(&self.clocks, key, records::fence_to_bytes(fence)),
            None => batch.delete(&self.clocks, key),
        }
        self.write(batch, Carried::default())?;
        vnode.closings.lifted(node, left);
        Ok(())
    }

    /// Takes over a closing that a peer knows.
    fn hear_of(&self, vnode: &mut Vnode, closing: &Closing) -> Result<(), StoreError> {
        let Closing { node, last, applied: theirs } = closing;
        if *node == self.actor.node
            && *last >= self.actor.incarnation
            && !broken(Mutation::GoOnInClosedLife)
        {
            self.begin_behind(*last)?;
            let (keyspace, vnode) = vnode.id();
            return Err(StoreError::Fenced { keyspace, vnode, actor: self.actor });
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
        if mine == *theirs && !vnode.may_have_loose() {
            return self.close_lives(vnode, ended);
        }
        if self.closing_of((keyspace, id), *node)?.is_none_or(|known| known.last < *last) {
            let mut batch = WriteBatch::new();
            let key = records::closing_key(keyspace, id, *node);
            batch.put(&self.clocks, key, closing.to_bytes());
            self.write(batch, Carried::default())?;
        }
        vnode.closings.heard(*node, *last);
        Ok(())
    }

    /// The others have closed the life that this node goes on with: they had forgotten it, or its clock is behind. Whatever it
    /// minted now they would take for something that they know.
    fn begin_behind(&self, closed: Incarnation) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(&self.clocks, ENDED_KEY, records::lives_to_bytes(&[closed]));
        self.write(batch, Carried::default())?;
        self.db.sync()?;
        self.life_ends.store(true, Ordering::SeqCst);
        let why =
            "the cluster has retired this node's incarnation; restart the node to start a new one";
        self.damage.lock().get_or_insert_with(|| why.to_owned());
        Ok(())
    }

    /// What is void had an effect here: rows may lack what it had replaced. The next start goes on
    /// as after the loss of a table (`recovery/data_loss.rs`), and should be soon.
    fn begin_anew(&self, vnode: &mut Vnode) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let begun = VnodeState::begun(VnodeKind::Rebuilding, self.actor.incarnation);
        let state = VnodeState { resetting: true, ..begun };
        let mut batch = WriteBatch::new();
        batch.delete(&self.clocks, records::clock_key(keyspace, id));
        batch.put(&self.clocks, records::state_key(keyspace, id), state.to_bytes());
        self.write(batch, Carried::default())?;
        self.db.sync()?;
        let why = format!(
            "vnode {id} of keyspace {keyspace} has writes that all other replicas discarded; \
             restart the node to rebuild it"
        );
        self.damage.lock().get_or_insert(why);
        Ok(())
    }
}
