//! Paces anti-entropy: compares clocks with one peer after the other, and pulls what differs.
//!
//! Every keyspace is compared with every peer that shares vnodes of it, once an interval, and less
//! often while nothing differs and nothing is written. Each node finds out for itself what it lacks.
//!
//! Under load a replica always lacks the writes that are under way. So a vnode is pulled when it has
//! lacked a write for a while; at once where the peer was out of reach before, or gave up hints for
//! this node.

mod pulls;
mod share;

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{KeyspaceId, Millis, Mutation, NodeId, VnodeId, broken};

use crate::jitter::Jitter;
use crate::limits::{
    COMPARE_GAP_MS, COMPARE_INTERVAL_MS, COMPARE_TIMEOUT_MS, GAPS_AGAIN_MS, IDLE_STRETCH,
    PACED_GAP_MS, PULLS_AT_ONCE, SLOW_COMPARE_MS, SLOW_COMPARE_STRETCH,
};

use pulls::{Priority, Pulls};
use share::Share;

/// How fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AntiEntropyOptions {
    /// How often each keyspace is compared with each peer, in milliseconds; while nothing differs
    /// and nothing is written, up to [`IDLE_STRETCH`] times as long.
    pub interval_ms: u64,
    /// Pull sessions at once.
    pub pulls_at_once: usize,
    /// Spreads the timers of nodes that start together.
    pub seed: u64,
}

impl AntiEntropyOptions {
    /// Every three seconds, four sessions at once.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { interval_ms: COMPARE_INTERVAL_MS, pulls_at_once: PULLS_AT_ONCE, seed }
    }
}

/// What a comparison has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The vnodes in which this node may lack writes of the peer, in ascending order.
    pub vnodes: Vec<VnodeId>,
    /// Those among them whose missing writes are all known to be recent.
    pub recent: Vec<VnodeId>,
    /// Whether the peer's clocks are known not to have changed.
    pub is_idle: bool,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AntiEntropyEvent {
    /// The peers that share vnodes of a keyspace with this node, for all keyspaces: at start, and
    /// after every change of keyspaces or layouts.
    SharesChanged {
        /// Each pair once.
        shares: Vec<(NodeId, KeyspaceId)>,
    },
    /// A node can be reached.
    PeerUp {
        /// Who.
        node: NodeId,
    },
    /// A node cannot be reached.
    PeerDown {
        /// Who.
        node: NodeId,
    },
    /// A comparison ended.
    Compared {
        /// With whom.
        peer: NodeId,
        /// Of what.
        keyspace: KeyspaceId,
        /// The result.
        found: Differences,
    },
    /// The last comparisons with some peers are outdated.
    Stale {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The peers.
        peers: BTreeSet<NodeId>,
        /// Whether a client waits for the next ones. Otherwise they only stop being idle.
        is_urgent: bool,
    },
    /// A comparison broke off: refused, or the link took no message.
    CompareFailed {
        /// With whom.
        peer: NodeId,
        /// Of what.
        keyspace: KeyspaceId,
    },
    /// This node gave up hints for a replica, which therefore lacks writes until it pulls them:
    /// the next comparison comes soon, and says so.
    HintsGivenUp {
        /// The replica.
        peer: NodeId,
        /// Of what; `None` is any keyspace.
        keyspace: Option<KeyspaceId>,
    },
    /// A peer says in its comparison that it gave up hints for this node.
    ToldOfGaps {
        /// Who.
        peer: NodeId,
        /// Of what.
        keyspace: KeyspaceId,
    },
    /// A pull session is over, however it ended: what it did not bring still differs at the next
    /// comparison.
    PullEnded {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes of [`AntiEntropyAction::Pull`].
        vnodes: Vec<VnodeId>,
    },
    /// The node lacks CPU time, or has it again.
    Paced {
        /// The factor by which it stretches routine intervals.
        stretch: u64,
    },
    /// Time has passed: [`AntiEntropy::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AntiEntropyAction {
    /// Compare the clocks of all shared vnodes.
    Compare {
        /// With whom.
        peer: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// Whether to say that this node gave up hints for the peer.
        gaps: bool,
    },
    /// Run a pull session; then [`AntiEntropyEvent::PullEnded`].
    Pull {
        /// From whom.
        peer: NodeId,
        /// Of which keyspace.
        keyspace: KeyspaceId,
        /// Which vnodes: [`crate::limits::PULL_BATCH`] at most.
        vnodes: Vec<VnodeId>,
    },
}

/// Decides what is compared and pulled, and when.
///
/// INVARIANT: no vnode is pulled from two peers at once, and no more sessions run than are allowed.
#[derive(Clone, Debug)]
pub struct AntiEntropy {
    options: AntiEntropyOptions,
    up: BTreeSet<NodeId>,
    shares: Vec<Share>,
    /// The earliest time of the next routine comparison, whatever is due.
    gap_until: Millis,
    /// Added to each gap.
    pacing_ms: u64,
    pulls: Pulls,
    jitter: Jitter,
}

impl AntiEntropy {
    /// Nothing shared yet, nobody up.
    #[must_use]
    pub fn new(options: AntiEntropyOptions, now: Millis) -> Self {
        Self {
            options,
            up: BTreeSet::new(),
            shares: Vec::new(),
            gap_until: now,
            pacing_ms: 0,
            pulls: Pulls::default(),
            jitter: Jitter::new(options.seed),
        }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: AntiEntropyEvent, now: Millis, out: &mut Vec<AntiEntropyAction>) {
        match event {
            AntiEntropyEvent::SharesChanged { shares } => self.shares_changed(shares, now),
            AntiEntropyEvent::PeerUp { node } => self.peer_up(node, now),
            AntiEntropyEvent::PeerDown { node } => self.peer_down(node),
            AntiEntropyEvent::Compared { peer, keyspace, found } => {
                self.compared(peer, keyspace, found, now);
            }
            AntiEntropyEvent::CompareFailed { peer, keyspace } => {
                let due = now.plus(self.jitter.around(self.options.interval_ms));
                if let Some(share) = self.share(peer, keyspace) {
                    (share.asked, share.due) = (false, due);
                }
            }
            AntiEntropyEvent::Stale { keyspace, peers, is_urgent } => {
                let is_meant =
                    |it: &&mut Share| it.keyspace == keyspace && peers.contains(&it.peer);
                for share in self.shares.iter_mut().filter(is_meant) {
                    let pause_ms = self.jitter.around(self.options.interval_ms);
                    share.hurry(now.plus(if is_urgent { 0 } else { pause_ms }));
                    share.is_written = true;
                    share.is_awaited |= is_urgent && !share.asked;
                }
            }
            AntiEntropyEvent::HintsGivenUp { peer, keyspace } => {
                self.hints_given_up(peer, keyspace, now);
            }
            AntiEntropyEvent::ToldOfGaps { peer, keyspace } => {
                let soon = self.soon(now);
                if let Some(share) = self.share(peer, keyspace) {
                    share.dirty = true;
                    share.hurry(soon);
                }
            }
            AntiEntropyEvent::PullEnded { keyspace, vnodes } => self.pulls.ended(keyspace, &vnodes),
            AntiEntropyEvent::Paced { stretch } => {
                self.pacing_ms = PACED_GAP_MS * stretch.saturating_sub(1);
            }
            AntiEntropyEvent::TimePassed => {}
        }
        out.extend(std::iter::from_fn(|| self.compare(now)));
        self.pull(out);
    }

    /// Whether what this node missed while it was out of reach is being found out or pulled.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        let is_unknown = |share: &Share| share.returned && self.up.contains(&share.peer);
        self.pulls.are_urgent() || self.shares.iter().any(is_unknown)
    }

    /// When [`AntiEntropyEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let up = self.shares.iter().filter(|share| self.up.contains(&share.peer));
        up.map(|share| share.next(self.gap_until)).min()
    }

    /// How many vnodes differed from a peer's at the last comparison, over all keyspaces.
    #[must_use]
    pub fn differing(&self, peer: NodeId) -> usize {
        let shares = self.shares.iter().filter(|share| share.peer == peer);
        shares.map(|share| share.differed.len()).sum()
    }

    /// How many vnodes are being pulled, and how many wait for it.
    #[must_use]
    pub fn pulls(&self) -> (usize, usize) {
        (self.pulls.pulling(), self.pulls.queued())
    }

    fn share(&mut self, peer: NodeId, keyspace: KeyspaceId) -> Option<&mut Share> {
        self.shares.iter_mut().find(|share| share.peer == peer && share.keyspace == keyspace)
    }

    /// What is known of the shares that stay is kept.
    fn shares_changed(&mut self, shares: Vec<(NodeId, KeyspaceId)>, now: Millis) {
        let mut before: BTreeMap<_, _> =
            self.shares.drain(..).map(|share| ((share.peer, share.keyspace), share)).collect();
        let shares: BTreeSet<_> = shares.into_iter().collect();
        self.pulls.retain(|peer, keyspace| shares.contains(&(peer, keyspace)));
        for (peer, keyspace) in shares {
            let share = before.remove(&(peer, keyspace)).unwrap_or_else(|| {
                Share::new(peer, keyspace, self.soon(now), self.options.interval_ms)
            });
            self.shares.push(share);
        }
    }

    fn peer_up(&mut self, node: NodeId, now: Millis) {
        self.up.insert(node);
        for at in 0..self.shares.len() {
            if self.shares[at].peer == node {
                let due = self.soon(now);
                let share = &mut self.shares[at];
                (share.asked, share.returned, share.due) = (false, true, due);
                share.rest_until = now;
            }
        }
    }

    /// A little later: nodes that see a network partition heal see it at the same moment.
    fn soon(&mut self, now: Millis) -> Millis {
        now.plus(self.jitter.around(COMPARE_GAP_MS))
    }

    fn peer_down(&mut self, node: NodeId) {
        self.up.remove(&node);
        for share in self.shares.iter_mut().filter(|share| share.peer == node) {
            share.asked = false;
        }
        // Others may have the same; those that are being pulled end by themselves.
        self.pulls.retain(|peer, _| peer != node);
    }

    fn hints_given_up(&mut self, peer: NodeId, keyspace: Option<KeyspaceId>, now: Millis) {
        let soon = self.soon(now);
        let concerned = |share: &&mut Share| {
            share.peer == peer && keyspace.is_none_or(|keyspace| share.keyspace == keyspace)
        };
        for share in self.shares.iter_mut().filter(concerned) {
            // A comparison that is under way may have left before this gap.
            (share.gaps, share.telling) = (true, false);
            share.hurry(soon.max(share.tell_from));
        }
    }

    fn compared(
        &mut self,
        peer: NodeId,
        keyspace: KeyspaceId,
        Differences { vnodes: differing, recent, is_idle }: Differences,
        now: Millis,
    ) {
        let (busy_ms, soon) = (self.options.interval_ms, self.soon(now));
        let Some(share) = self.share(peer, keyspace) else { return };
        let idle_ms = busy_ms.min(COMPARE_INTERVAL_MS) * IDLE_STRETCH;
        if std::mem::take(&mut share.asked) {
            let excess = now.since(share.asked_at).saturating_sub(SLOW_COMPARE_MS);
            share.rest_until = now.plus(idle_ms.min(excess * SLOW_COMPARE_STRETCH));
            share.gaps &= !std::mem::take(&mut share.telling);
        }
        let is_idle = !std::mem::take(&mut share.is_written) && is_idle && differing.is_empty();
        let longer_ms = share.pause_ms.saturating_mul(2).min(busy_ms.saturating_mul(IDLE_STRETCH));
        share.pause_ms = if is_idle { longer_ms } else { busy_ms };
        let (before, at_once) = (std::mem::take(&mut share.differed), share.priority());
        share.differed.clone_from(&differing);
        share.settle();
        let (has_gaps, pause, soon) = (share.gaps, share.pause_ms, soon.max(share.tell_from));
        let due = if has_gaps { soon } else { now.plus(self.jitter.around(pause)) };
        if let Some(share) = self.share(peer, keyspace) {
            share.due = due;
        }
        for vnode in differing {
            let lasting = (recent.binary_search(&vnode).is_err()
                && before.binary_search(&vnode).is_ok())
            .then_some(Priority::Lasting);
            if let Some(priority) = at_once.or(lasting).filter(|_| !broken(Mutation::NoPull)) {
                self.pulls.want(priority, (peer, keyspace, vnode));
            }
        }
    }

    /// One comparison, if it is time for one.
    fn compare(&mut self, now: Millis) -> Option<AntiEntropyAction> {
        let is_due =
            |share: &&mut Share| share.next(self.gap_until) <= now && self.up.contains(&share.peer);
        let due = self.shares.iter_mut().filter(is_due);
        let share = due.min_by_key(|share| (!share.is_urgent(), share.due))?;
        share.is_awaited = false;
        if !std::mem::replace(&mut share.asked, true) {
            share.asked_at = now;
        }
        share.telling = share.gaps;
        if share.gaps {
            share.tell_from = now.plus(GAPS_AGAIN_MS.min(self.options.interval_ms));
        }
        share.due = now.plus(COMPARE_TIMEOUT_MS);
        let Share { peer, keyspace, gaps, .. } = *share;
        // Those that skip the gap must not starve the rest.
        if self.gap_until <= now {
            self.gap_until = self.soon(now).plus(self.pacing_ms);
        }
        Some(AntiEntropyAction::Compare { peer, keyspace, gaps })
    }

    fn pull(&mut self, out: &mut Vec<AntiEntropyAction>) {
        while self.pulls.sessions() < self.options.pulls_at_once {
            let Some((peer, keyspace, vnodes)) = self.pulls.next() else { break };
            out.push(AntiEntropyAction::Pull { peer, keyspace, vnodes });
        }
    }
}

#[cfg(test)]
mod tests;
