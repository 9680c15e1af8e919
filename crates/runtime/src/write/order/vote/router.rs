//! The coordinator's side of an ordered command: ranks the leaders, and fences earlier attempts.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_coordinator::key_fence::OrderCheck;
use meridian_coordinator::leaders;
use meridian_coordinator::leadership::{Electorate, Retry, Submission};
use meridian_coordinator::offer::{Witnesses, WriteAttempt};
use meridian_crdt::Actor;
use meridian_service::{Effect, RequestError};
use meridian_types::{
    ConsistencyLevel, DcId, Hlc, Mutation, NodeId, ReadClass, VnodeId, WriteId, broken,
};

use super::job::{is_ordered, undecided};
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Candidates, Doubt, ReplicaAttempt, Settled, fail_over, read_level};
use crate::env::Env;
use crate::load::Budget;
use crate::net::Rpc;
use crate::replica::Replica;
use crate::write::Receipts;

/// Replicas ignore a fence that is further ahead of their clocks. After such a clock was corrected,
/// submissions start again at the present, as after a restart.
const MAX_AHEAD_MS: u64 = 600_000;

/// The table, vnode and level of a command.
type At<'a> = (&'a TableRef, VnodeId, ConsistencyLevel);

/// Takes commands to their leading replicas.
pub(crate) struct LeaderRouter {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) receipts: Arc<Receipts>,
    pub(crate) last_sent: AtomicU64,
}

impl LeaderRouter {
    /// The replicas that may lead a vnode, in the order in which every coordinator of this
    /// datacenter tries them.
    pub(crate) fn candidates(&self, at: At<'_>) -> Result<Candidates, RequestError> {
        self.rank(at, |node| self.cluster.is_alive(node))
    }

    /// As [`Self::candidates`], for a command that needs a majority in its leader's datacenter. At
    /// QUORUM that may be another one.
    pub(crate) fn leaders(
        &self,
        at @ (table, vnode, level): At<'_>,
    ) -> Result<Candidates, RequestError> {
        let is_alive = |node| self.cluster.is_alive(node);
        if let Some(mut nodes) = self.acceptors(at) {
            // In one order, concurrent requests meet in one round instead of outbidding each other.
            nodes.sort_unstable();
            let start = vnode.0 as usize % nodes.len().max(1);
            nodes.rotate_left(start);
            nodes.retain(|node| is_alive(*node));
            nodes.sort_by_key(|node| self.is_unresponsive(*node));
            return Ok(nodes);
        }
        let can_lead = |node| self.can_lead(table, vnode, node);
        let able = (level == ConsistencyLevel::Quorum).then(|| self.rank(at, can_lead));
        able.filter(Result::is_ok).unwrap_or_else(|| self.candidates(at))
    }

    /// As [`Self::leaders`], for a write that only one datacenter may order.
    pub(crate) fn at_home(&self, at: At<'_>, home: DcId) -> Result<Candidates, RequestError> {
        let is_able = |node| self.dc_of(node) == home && self.cluster.is_alive(node);
        self.rank(at, is_able)
    }

    /// Whether a replica and a majority in its datacenter are alive.
    fn can_lead(&self, table: &TableRef, vnode: VnodeId, node: NodeId) -> bool {
        let is_alive = |node| self.cluster.is_alive(node);
        is_alive(node) && self.electorate(table, vnode, node).is_majority(is_alive)
    }

    /// As [`Self::leaders`], for a write. At SERIAL, a replica in this datacenter comes first. It
    /// refuses if another datacenter uses the key too, and the shared order then applies.
    fn proposers(&self, at @ (_, _, level): At<'_>) -> Result<Candidates, RequestError> {
        let mut nodes = self.leaders(at)?;
        let is_guest = |node: &NodeId| self.cluster.is_near(*node) && !self.is_unresponsive(*node);
        if level == ConsistencyLevel::Serial
            && let Some(guest) = nodes.iter().position(is_guest)
        {
            nodes[..=guest].rotate_right(1);
        }
        Ok(nodes)
    }

    /// The replicas that decide a key at a serial level.
    fn acceptors(&self, (table, vnode, level): At<'_>) -> Option<Candidates> {
        let replicas = table.keyspace.placement.replicas(vnode);
        match level {
            ConsistencyLevel::Serial => Some(replicas.all().into()),
            ConsistencyLevel::LocalSerial => Some(replicas.in_dc(self.env.dc()).into()),
            _ => None,
        }
    }

    /// One hedged read is not enough: a change of leader aborts every watched transaction.
    fn is_unresponsive(&self, node: NodeId) -> bool {
        self.rpc.is_silent(node)
            || self.cluster.is_suspect(node)
            || self.cluster.peers().get(node).is_some_and(|peer| peer.is_stopping())
    }

    fn rank(
        &self,
        (table, vnode, level): At<'_>,
        alive: impl Fn(NodeId) -> bool,
    ) -> Result<Candidates, RequestError> {
        let (keyspace, class) = (table.keyspace.def.id, ReadClass::of(read_level(level)));
        // Coordinators learn of a rebuild at different times, and would choose different leaders.
        // Where the leader probes, it refuses by itself while it is rebuilding.
        let probes = class != ReadClass::One;
        let doubtful = |node| {
            self.is_unresponsive(node)
                || !probes && self.replica.is_doubtful(node, keyspace, vnode, class)
        };
        let topology = self.cluster.topology();
        let replicas = table.keyspace.placement.replicas(vnode);
        leaders(level, self.env.dc(), replicas, alive, doubtful, topology)
    }

    fn electorate(&self, table: &TableRef, vnode: VnodeId, leader: NodeId) -> Electorate {
        Electorate::of(table.keyspace.placement.replicas(vnode), self.dc_of(leader))
    }

    fn dc_of(&self, node: NodeId) -> DcId {
        self.cluster.topology().dc_of(node).unwrap_or(self.env.dc())
    }

    /// Tells whether a minter and a witness are a majority in this datacenter, on which the order of
    /// blind puts relies. While a vnode moves, they are one only if both stay.
    pub(crate) fn decides(
        &self,
        table: &TableRef,
        vnode: VnodeId,
    ) -> impl Fn(NodeId, NodeId) -> bool + use<> {
        let electorate = self.electorate(table, vnode, self.env.id());
        move |minter, witness| electorate.is_majority(|node| node == minter || node == witness)
    }

    /// An attempt at a plain write, if it can have witnesses. Those of a forwarded one must be able to
    /// do without its minter.
    pub(crate) fn write_attempt(
        &self,
        (table, vnode, level): At<'_>,
        id: WriteId,
        minter: NodeId,
    ) -> Option<WriteAttempt> {
        let (coordinator, is_own) = (self.env.id(), minter == self.env.id());
        if !is_ordered(level) || level == ConsistencyLevel::All && !is_own {
            return None;
        }
        let electorate = self.electorate(table, vnode, minter);
        let others = electorate.nodes().filter(|node| ![minter, coordinator].contains(node));
        let witnesses: Witnesses = others
            .filter(|node| {
                self.cluster.is_alive(*node) && (is_own || !self.cluster.is_stalled(*node))
            })
            .filter_map(|node| Some(Actor { node, incarnation: self.rpc.incarnation_of(node)? }))
            .collect();
        let has_home = || {
            let age = self.receipts.age_of(table.keyspace.placement.replicas(vnode), id);
            age.is_some() && !broken(Mutation::IgnoreHomes)
        };
        let suffice = match is_own {
            // A link can be down while its node counts as alive. The write must then fail, because
            // it would be stored unchecked. At QUORUM, a write without a home needs no local majority.
            true => {
                level != ConsistencyLevel::Quorum
                    || has_home()
                    || electorate.is_majority(|node| self.cluster.is_alive(node))
            }
            false => electorate.is_majority(|node| witnesses.iter().any(|it| it.node == node)),
        };
        let suffice = suffice && !electorate.is_majority(|it| it == minter);
        let check = OrderCheck::None;
        suffice.then(|| WriteAttempt {
            coordinator,
            minter,
            sent: self.next_sent(),
            witnesses,
            check,
        })
    }

    /// A time above that of every earlier submission of this node.
    pub(crate) fn next_sent(&self) -> Hlc {
        let now = self.env.wall();
        let after = |last: Hlc| {
            let is_usable = last.millis().since(now) <= MAX_AHEAD_MS;
            Hlc::new(now, 0).max(if is_usable { last.next() } else { Hlc::ZERO })
        };
        after(Hlc(self
            .last_sent
            .update(Ordering::AcqRel, Ordering::Acquire, |it| after(Hlc(it)).0)))
    }

    /// Waits for a leader's reply, unless it falls silent and the others can do without it.
    pub(crate) async fn await_reply<T>(
        &self,
        at @ (table, vnode, level): At<'_>,
        node: NodeId,
        reply: impl Future<Output = Result<T, RequestError>> + Unpin,
    ) -> Result<T, RequestError> {
        let remains = |it| it != node && self.cluster.is_responsive(it);
        let others_suffice = || match self.acceptors(at) {
            Some(all) => 2 * all.iter().filter(|it| remains(**it)).count() > all.len(),
            None => self.electorate(table, vnode, node).is_majority(remains),
        };
        if node == self.env.id() || level == ConsistencyLevel::All || !others_suffice() {
            return reply.await;
        }
        self.rpc.unless_silent(node, reply).await.unwrap_or_else(|| {
            let name = self.cluster.name_of(node);
            Err(undecided(level, format!("forwarded to {name}: it does not answer")))
        })
    }

    /// Submits a command to its leaders. Each submission fences those whose outcome is unknown.
    pub(crate) async fn submit<'a, T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        budget: Budget,
        (table, vnode, level): (&'a Arc<TableRef>, VnodeId, ConsistencyLevel),
        home: Option<DcId>,
        send: impl Fn(Cow<'a, Arc<TableRef>>, NodeId, Submission) -> F,
    ) -> Result<T, RequestError> {
        let send = &send;
        let attempt = |ReplicaAttempt { node, table, doubt, .. }: ReplicaAttempt<'a>| async move {
            let (now, sent) = (self.env.now(), self.next_sent());
            let retry =
                doubt.map(|it| Retry { last: it.last, age_ms: now.since(it.since), dc: it.dc });
            let submission = Submission { coordinator: self.env.id(), sent, retry };
            let reply = Box::pin(send(table.clone(), node, submission));
            self.await_reply((&table, vnode, level), node, reply).await.map_err(|error| {
                let first = doubt.unwrap_or(Doubt { since: now, dc: self.dc_of(node), last: sent });
                let doubt =
                    (error.effect() == Effect::Unknown).then_some(Doubt { last: sent, ..first });
                let error = match error {
                    // The request path would repeat this error's command without a fence.
                    RequestError::OwnersChanged { write: true, .. } => undecided(level, error),
                    error => error,
                };
                Settled { error, doubt }
            })
        };
        let route = |table: &Arc<TableRef>| match home {
            Some(home) => self.at_home((table, vnode, level), home),
            None => self.proposers((table, vnode, level)),
        };
        fail_over((&self.env, &self.cluster), (budget, table, level), route, attempt).await
    }
}
