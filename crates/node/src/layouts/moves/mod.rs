//! One node's part in the changes of its datacenter's layouts: it copies what it joins, lets itself be
//! sealed where it leaves, and drops what its new owners have.
//!
//! ```text
//! joins   Copying ──▶ asks who leaves to be sealed ──▶ pulls once more ──▶ ready ──register──▶ holds it
//! leaves  sealed when asked ──register──▶ closed ──▶ every owner pulls what is left ──▶ dropped
//! ```
//!
//! Most of a vnode is copied before anybody is sealed, so that reads need both lists of owners only for
//! the last few writes. When a vnode has moved is decided by the [`super::Steward`] and the register.
//!
//! INVARIANT: nobody is told of a promise before [`MovesEvent::Stored`] has said that it is durable and
//! in force. Everything else in here may be lost: [`Moves::new`] goes on from the stored [`Tenure`]s and
//! the newest layout.

mod copy;
mod joining;
mod leaving;
#[cfg(test)]
mod tests;
mod under_way;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_topology::Transition;
use meridian_types::{Epoch, KeyspaceId, Millis, NodeId, VnodeId};

use super::peers::Peers;
use super::tenure::{Scene, Source, Tenure};
use crate::limits::{MOVES_AT_ONCE, PULL_BATCH};
use copy::{Begun, Copy};
use joining::Begin;
use leaving::End;
use under_way::UnderWay;

/// A vnode of a keyspace.
pub type Place = (KeyspaceId, VnodeId);

/// Vnodes, each with the epoch since which it has its target.
pub type Targets = Vec<(VnodeId, Epoch)>;

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MovesEvent {
    /// What the storage has of vnodes of a keyspace that is about to be [`Self::Learned`], and whether
    /// that may have lost something (rule 10). Vnodes that are known already stay as they are.
    Found {
        /// Each vnode with what was promised of it.
        vnodes: Vec<(Place, Tenure, bool)>,
    },
    /// The newest layout that is known of this datacenter. Older ones than before change nothing. Whatever
    /// else is said of a keyspace before its first one is not heard.
    Learned {
        /// For which keyspace.
        keyspace: KeyspaceId,
        /// The layout.
        layout: Arc<Transition>,
    },
    /// A node can be reached.
    PeerUp {
        /// Who.
        node: NodeId,
    },
    /// A node cannot be reached. What was asked of it ends by itself.
    PeerDown {
        /// Who.
        node: NodeId,
    },
    /// [`MovesAction::Store`]: it is durable, and in force.
    Stored {
        /// The vnode.
        place: Place,
    },
    /// Another node asks this one to refuse what does not ask the target.
    SealAsked {
        /// Who asks.
        by: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Targets,
    },
    /// A node says that it does: [`MovesAction::ConfirmSeal`] over there.
    Sealed {
        /// Who.
        node: NodeId,
        /// The vnode.
        place: Place,
        /// For which target.
        since: Epoch,
    },
    /// Rule 10 has made good what this replica had lost of a vnode.
    MadeGood {
        /// The vnode.
        place: Place,
    },
    /// [`MovesAction::Pull`] is over.
    Pulled {
        /// The vnode.
        place: Place,
        /// From whom.
        from: NodeId,
        /// What that one said of itself with its first page, if everything has come and is durable.
        source: Option<Source>,
    },
    /// [`MovesAction::Offer`] is over.
    Taken {
        /// The vnode.
        place: Place,
        /// By whom.
        by: NodeId,
        /// Whether that one has everything, durably.
        done: bool,
    },
    /// [`MovesAction::Drop`] is done.
    Dropped {
        /// The vnode.
        place: Place,
    },
    /// An operator accepts what is lost of a vnode that this node joins: too few are left of those who held it, and
    /// from these it has pulled.
    LossAccepted {
        /// The vnode.
        place: Place,
    },
    /// Time has passed: [`Moves::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MovesAction {
    /// Keep what the replica has promised: at once for every request, and durably. Then
    /// [`MovesEvent::Stored`]. One at a time for each vnode.
    Store {
        /// The vnode.
        place: Place,
        /// What to keep.
        tenure: Tenure,
    },
    /// Ask a node to refuse what does not ask the target. Where no [`MovesEvent::Sealed`] comes it is
    /// asked again.
    AskSeal {
        /// Whom.
        node: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Targets,
    },
    /// Say that it does. Not answered.
    ConfirmSeal {
        /// To whom.
        to: NodeId,
        /// The vnode.
        place: Place,
        /// For which target.
        since: Epoch,
    },
    /// Pull everything that a node has of a vnode; then [`MovesEvent::Pulled`].
    Pull {
        /// The vnode.
        place: Place,
        /// From whom.
        from: NodeId,
        /// Whether that one is sealed, and there is little left that came since the vnode was copied: whoever
        /// writes waits for it, so it should not wait for anything.
        sealed: bool,
    },
    /// Have an owner pull what this node has left; then [`MovesEvent::Taken`].
    Offer {
        /// The vnode.
        place: Place,
        /// To whom. The node itself stands for all owners in other datacenters: there are none in its own.
        to: NodeId,
    },
    /// Forget all rows of a vnode, its clock, and what was promised; then [`MovesEvent::Dropped`].
    Drop {
        /// The vnode.
        place: Place,
    },
    /// Somebody knows a newer layout: learn it.
    Learn {
        /// For which keyspace.
        keyspace: KeyspaceId,
        /// From whom.
        from: NodeId,
    },
}

/// What a node says of its part, to whoever watches over the change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// What it is ready to hold, for which target. What is beyond [`crate::limits::READY_AT_ONCE`] comes when these have
    /// moved.
    pub ready: Targets,
    /// How many vnodes it copies, or will.
    pub copying: usize,
    /// How many it has copied and pulls the last writes of.
    pub catching_up: usize,
    /// How many have left it and wait to be dropped.
    pub leaving: usize,
    /// Nodes that it waits for and cannot reach, with how many vnodes.
    pub missing: BTreeMap<NodeId, usize>,
    /// How many it could only take with a loss: too few are left of those that held them.
    pub lost: usize,
    /// What the machine does not know.
    pub own: Own,
}

/// What a node says of itself beside its part in a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Own {
    /// Writes that it keeps until others have them, of all keyspaces: it must not go before that.
    pub keeps: u64,
    /// About how many bytes the keyspace takes on its disk.
    pub bytes: u64,
    /// How many bytes may still be written there, if that is known.
    pub free: Option<u64>,
    /// Vnodes that move a minute, if this node watches over the change and can say.
    pub a_minute: Option<u64>,
}

/// One node's part in the changes of its datacenter's layouts.
#[derive(Clone, Debug)]
pub struct Moves {
    me: NodeId,
    layouts: BTreeMap<KeyspaceId, Arc<Transition>>,
    /// Every vnode that this node has, or is to have.
    copies: BTreeMap<Place, Copy>,
    /// Those that something is to be done for.
    busy: BTreeSet<Place>,
    /// Of these, those that something may be begun for: of the others it was looked, and nothing has changed since.
    /// There may be thousands, and something happens to one after the other.
    open: BTreeSet<Place>,
    /// Those that wait for their first copy until there is room for a whole group. Filling every free
    /// place would wear the groups down to single vnodes, each with its own messages and syncs.
    uncopied: BTreeSet<Place>,
    under_way: UnderWay,
    peers: Peers,
    /// When it was looked last, and when it is to be looked again.
    looked: Millis,
    look_again: Option<Millis>,
}

/// What work may be begun with.
struct Hands<'a> {
    peers: &'a Peers,
    now: Millis,
}

impl Moves {
    /// A node with what its storage has of each vnode, and whether that may have lost something (rule
    /// 10).
    #[must_use]
    pub fn new(me: NodeId, found: impl IntoIterator<Item = (Place, Tenure, bool)>) -> Self {
        let copy = |(place, tenure, is_shaken)| (place, Copy::found(tenure, is_shaken));
        let (busy, open, under_way) = (BTreeSet::new(), BTreeSet::new(), UnderWay::default());
        let (layouts, copies) = (BTreeMap::new(), found.into_iter().map(copy).collect());
        let mut peers = Peers::default();
        peers.rose(me);
        let (looked, look_again) = (Millis(0), None);
        let uncopied = BTreeSet::new();
        Self { me, layouts, copies, busy, open, uncopied, under_way, peers, looked, look_again }
    }

    /// Takes note of events, and says what is to be done. What happens together should be told together: what comes
    /// of it can be done together then.
    pub fn step(
        &mut self,
        events: impl IntoIterator<Item = MovesEvent>,
        now: Millis,
        out: &mut Vec<MovesAction>,
    ) {
        for event in events {
            self.take(event, now, out);
        }
        self.begin_work(now, out);
        let peer = self.peers.next_wakeup(now).filter(|_| !self.busy.is_empty());
        self.look_again = self.under_way.next_due().into_iter().chain(peer).min();
    }

    fn take(&mut self, event: MovesEvent, now: Millis, out: &mut Vec<MovesAction>) {
        match event {
            MovesEvent::Found { vnodes } => {
                for (place, tenure, is_shaken) in vnodes {
                    self.copies.entry(place).or_insert_with(|| Copy::found(tenure, is_shaken));
                }
            }
            MovesEvent::Learned { keyspace, layout } => self.learned(keyspace, layout, out),
            MovesEvent::PeerUp { node } => {
                self.peers.rose(node);
                self.look_at_all();
            }
            MovesEvent::PeerDown { node } => {
                self.peers.fell(node);
                self.look_at_all();
            }
            MovesEvent::Stored { place } => self.change(place, out, |copy, _| copy.stored()),
            MovesEvent::SealAsked { by, keyspace, vnodes } => {
                self.seal_asked(by, keyspace, &vnodes, out);
            }
            MovesEvent::Sealed { node, place, since } => {
                self.change(place, out, |copy, _| copy.joining(|it| it.sealed(node, since)));
            }
            MovesEvent::MadeGood { place } => {
                self.change(place, out, |copy, scene| copy.tenure.made_good(scene));
            }
            MovesEvent::LossAccepted { place } => {
                self.change(place, out, |copy, scene| copy.tenure.accept_loss(scene));
            }
            MovesEvent::Pulled { place, from, source } => {
                self.came_to(from, source.is_some(), now);
                self.change(place, out, |copy, scene| {
                    copy.joining(|it| it.pulled(from, source.is_some()));
                    if let Some(source) = source {
                        copy.tenure.pulled(scene, from, source);
                    }
                });
            }
            MovesEvent::Taken { place, by, done } => {
                self.came_to(by, done, now);
                self.change(place, out, |copy, _| copy.leaving(|it| it.taken(by, done)));
            }
            MovesEvent::Dropped { place } => self.dropped(place, out),
            MovesEvent::TimePassed => {}
        }
    }

    /// When [`MovesEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        self.look_again
    }

    /// What a replica has promised of a vnode, as it is stored; `None` if it never had to.
    #[must_use]
    pub fn tenure(&self, place: Place) -> Option<Tenure> {
        self.copies.get(&place)?.stored
    }

    /// What this node has to say of a keyspace's change. `serves_early` tells whether a rebuilding
    /// vnode serves quorum reads, and waits only for nodes that are down.
    #[must_use]
    pub fn report(&self, keyspace: KeyspaceId, serves_early: &dyn Fn(VnodeId) -> bool) -> Report {
        let mut report = Report::default();
        let is_up = |node| node == self.me || self.peers.is_up(node);
        let all = (keyspace, VnodeId(0))..=(keyspace, VnodeId(u32::MAX));
        for &place in self.busy.range(all) {
            let (Some(copy), Some(scene)) = (self.copies.get(&place), self.scene(place)) else {
                continue;
            };
            for node in copy.report(place.1, scene, serves_early, &is_up, &mut report) {
                if !is_up(node) {
                    *report.missing.entry(node).or_default() += 1;
                }
            }
        }
        report
    }

    fn scene(&self, (keyspace, vnode): Place) -> Option<Scene<'_>> {
        let layout = self.layouts.get(&keyspace)?;
        Some(Scene { me: self.me, ownership: layout.ownership(vnode), gone: layout.gone() })
    }

    /// Changes something about a vnode, and sees to it that its promises are kept.
    fn change(
        &mut self,
        place: Place,
        out: &mut Vec<MovesAction>,
        change: impl FnOnce(&mut Copy, Scene<'_>),
    ) {
        let Some(layout) = self.layouts.get(&place.0) else { return };
        let Some(copy) = self.copies.get_mut(&place) else { return };
        let ownership = layout.ownership(place.1);
        let scene = Scene { me: self.me, ownership, gone: layout.gone() };
        change(copy, scene);
        copy.keep_promises(place, scene, out);
        self.under_way.note(place, copy.takes());
        if copy.is_at_rest() {
            self.busy.remove(&place);
            self.open.remove(&place);
        } else {
            self.busy.insert(place);
            self.open.insert(place);
        }
    }

    /// Something that a peer was asked for is over. One that did not fail again may be asked for anything.
    fn came_to(&mut self, node: NodeId, done: bool, now: Millis) {
        if self.peers.came_to(node, done, now) {
            self.look_at_all();
        }
    }

    fn learned(
        &mut self,
        keyspace: KeyspaceId,
        layout: Arc<Transition>,
        out: &mut Vec<MovesAction>,
    ) {
        if self.layouts.get(&keyspace).is_some_and(|known| known.epoch() >= layout.epoch()) {
            return;
        }
        let before = self.layouts.insert(keyspace, Arc::clone(&layout));
        // A decision is about some vnodes, and there may be tens of thousands.
        let before = before.filter(|before| before.gone() == layout.gone());
        for vnode in layout.vnode_count().vnodes() {
            let (place, ownership) = ((keyspace, vnode), layout.ownership(vnode));
            if before.as_ref().is_some_and(|before| before.ownership(vnode) == ownership) {
                continue;
            }
            if ownership.contains(self.me) {
                let scene = Scene { me: self.me, ownership, gone: layout.gone() };
                self.copies.entry(place).or_insert_with(|| Copy::begun(scene));
            }
            self.change(place, out, Copy::learn);
        }
    }

    fn seal_asked(
        &mut self,
        by: NodeId,
        keyspace: KeyspaceId,
        vnodes: &Targets,
        out: &mut Vec<MovesAction>,
    ) {
        let known = self.layouts.get(&keyspace).map_or(Epoch(0), |layout| layout.epoch());
        if vnodes.iter().any(|(_, since)| *since > known) {
            out.push(MovesAction::Learn { keyspace, from: by });
        }
        for &(vnode, since) in vnodes {
            self.change((keyspace, vnode), out, |copy, scene| copy.seal_asked(by, since, scene));
        }
    }

    /// A vnode that has come back while it was dropped begins anew.
    fn dropped(&mut self, place: Place, out: &mut Vec<MovesAction>) {
        self.copies.remove(&place);
        self.busy.remove(&place);
        self.open.remove(&place);
        self.under_way.note(place, None);
        let Some(scene) = self.scene(place).filter(|it| it.ownership.contains(self.me)) else {
            return;
        };
        let copy = Copy::begun(scene);
        self.copies.insert(place, copy);
        self.change(place, out, Copy::learn);
    }

    /// Something may have changed for any of those that have something to do.
    fn look_at_all(&mut self) {
        self.open.clone_from(&self.busy);
    }

    /// Begins what can be done, as far as there is room.
    fn begin_work(&mut self, now: Millis, out: &mut Vec<MovesAction>) {
        if self.peers.next_wakeup(self.looked).is_some_and(|until| until <= now) {
            self.look_at_all();
        }
        self.looked = now;
        while let Some(silent) = self.under_way.pop_due(now) {
            self.open.insert(silent);
        }
        let mut room = MOVES_AT_ONCE.saturating_sub(self.under_way.len());
        let hands = Hands { peers: &self.peers, now };
        let mut seals: BTreeMap<(NodeId, KeyspaceId), Targets> = BTreeMap::new();
        let mut copies = false;
        while room > 0 {
            copies |= self.open.is_empty() && room >= PULL_BATCH;
            let queue = if copies { &mut self.uncopied } else { &mut self.open };
            let Some(place) = queue.pop_first() else { break };
            let Some(layout) = self.layouts.get(&place.0) else { continue };
            let Some(copy) = self.copies.get_mut(&place) else { continue };
            if !copies && copy.is_uncopied() {
                self.uncopied.insert(place);
                continue;
            }
            let ownership = layout.ownership(place.1);
            let scene = Scene { me: self.me, ownership, gone: layout.gone() };
            match copy.begin(scene, &hands) {
                None => continue,
                Some(Begun::Joining(Begin::Pull { from, sealed })) => {
                    out.push(MovesAction::Pull { place, from, sealed });
                }
                Some(Begun::Joining(Begin::Seal(nodes, since))) => {
                    for node in nodes {
                        seals.entry((node, place.0)).or_default().push((place.1, since));
                    }
                }
                Some(Begun::Leaving(End::Offer(to))) => out.push(MovesAction::Offer { place, to }),
                Some(Begun::Leaving(End::Drop)) => out.push(MovesAction::Drop { place }),
            }
            self.under_way.note(place, copy.takes());
            room -= usize::from(copy.takes().is_some());
        }
        out.extend(seals.into_iter().map(|((node, keyspace), vnodes)| MovesAction::AskSeal {
            node,
            keyspace,
            vnodes,
        }));
    }
}
