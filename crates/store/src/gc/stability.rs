//! The reports that tell other replicas what they may collect.
//!
//! A stability report holds the durable clock and a closed timestamp. A sweep report, for typed tables,
//! is an [`Evidence`] with other contents: the dots that were stable during the last complete,
//! durable pass, and the last counter that the replica has used or reserved.

use std::collections::BTreeMap;

use meridian_crdt::typed::Horizon;
use meridian_crdt::{Actor, DotSet, Evidence, Promise, VnodeClock};
use meridian_types::{Hlc, KeyspaceId, Millis, VnodeId};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::node::LocalNode;
use crate::tables::Tables;
use crate::vnode::gc_state::PromisedStamp;
use crate::vnode::locks::{Vnode, Vnodes};

/// Makes this replica's reports.
pub(crate) struct Reporter<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
}

impl Reporter<'_> {
    pub(crate) fn evidence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        now: Millis,
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        self.report_each(keyspace, vnodes, now, Self::say)
    }

    pub(crate) fn parting_evidence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        now: Millis,
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        self.report_each(keyspace, vnodes, now, Self::parting_report)
    }

    fn report_each(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        now: Millis,
        say: fn(&Self, &Vnodes, VnodeId, PromisedStamp) -> Option<Evidence>,
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        if vnodes.is_empty() {
            return Ok(Vec::new());
        }
        let promised = self.minter.promise(now)?;
        let said = vnodes.iter().map(|vnode| Some((*vnode, say(self, &known, *vnode, promised)?)));
        Ok(said.flatten().collect())
    }

    /// The stability report of one vnode.
    pub(super) fn say(
        &self,
        vnodes: &Vnodes,
        vnode: VnodeId,
        promised: PromisedStamp,
    ) -> Option<Evidence> {
        let mut locked = vnodes.lock(vnode);
        if locked.state().kind.is_unproven() {
            return None;
        }
        let used = locked.clock().highest(self.node.actor());
        Some(self.report_after(&mut locked, used, promised))
    }

    fn parting_report(
        &self,
        vnodes: &Vnodes,
        vnode: VnodeId,
        promised: PromisedStamp,
    ) -> Option<Evidence> {
        let mut locked = vnodes.lock(vnode);
        let used = locked.minted;
        locked.clock().is_empty().then(|| self.report_after(&mut locked, used, promised))
    }

    /// The report of a vnode in which this actor's last stored counter is `used`.
    fn report_after(&self, locked: &mut Vnode, used: u64, promised: PromisedStamp) -> Evidence {
        let (keyspace, vnode) = locked.id();
        let counter = used.max(self.minter.reservations().highest(keyspace, vnode));
        let next = Promise { counter, stamp: promised.stamp };
        let durable = self.engine.durable_seqno();
        let (clock, commit) = (locked.clock().clone(), locked.commit());
        let (clock, promise) = locked.gc.say(
            (&clock, commit),
            next,
            promised.now,
            |commit| commit.seqno() <= durable,
            |stamp| self.minter.hlc().is_promise_durable(stamp, durable),
        );
        let ended = self.node.ended().iter();
        let ended = ended.map(|&incarnation| Actor { node: self.node.actor().node, incarnation });
        let open = ended.filter(|life| !clock.dots().is_closed(*life));
        let promises = open.map(|life| (life, Promise::UNKNOWN));
        let promises = promises.chain([(self.node.actor(), promise)]).collect();
        Evidence { clock, promises }
    }

    pub(crate) fn sweep_reports(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        let report = |id: &VnodeId| {
            let mut vnode = known.lock(*id);
            vnode.is_proven().then(|| {
                let swept = vnode.report_sweep(self.engine.durable_seqno());
                let promise = Promise {
                    counter: self.minter.last_counter(&vnode, vnode.clock()),
                    stamp: Hlc::ZERO,
                };
                (
                    *id,
                    Evidence {
                        clock: swept.into(),
                        promises: [(self.node.actor(), promise)].into(),
                    },
                )
            })
        };
        Ok(vnodes.iter().filter_map(report).collect())
    }

    /// The horizon, or `None` while a write that has not seen all of `agreed` may still arrive.
    ///
    /// Such a write was minted before its replica's stability report in `told`, and so before the
    /// later sweep report. An ended incarnation reports nothing, and must first be retired.
    pub(super) fn horizon(
        &self,
        vnode: &Vnode,
        (told, agreed): (&[&Evidence], &VnodeClock),
        parted: &[(Actor, Promise)],
        reports: &[Evidence],
    ) -> Option<Horizon> {
        let parted = parted.iter().copied().filter(|(_, promise)| promise.stamp > Hlc::ZERO);
        let reported = reports.iter().flat_map(|report| report.promises.clone());
        let mut last: BTreeMap<Actor, u64> =
            parted.chain(reported).map(|(actor, promise)| (actor, promise.counter)).collect();
        last.insert(self.node.actor(), self.minter.last_counter(vnode, vnode.clock()));
        let clock = vnode.clock();
        let has_all = |actor: Actor| {
            clock.dots().is_closed(actor)
                || last.get(&actor).is_some_and(|n| clock.base(actor) >= *n)
        };
        let is_caught_up = |told: &&Evidence| {
            let writers = told.clock.dots().actors().map(|(actor, _)| actor);
            told.clock.is_covered_by(clock)
                && writers.chain(told.promises.keys().copied()).all(has_all)
        };
        // This replica needs no report: it purges a head's rows before it looks at the head.
        let common = |all: DotSet, it: &Evidence| all.intersection(it.clock.dots());
        (reports.len() + 1 == told.len() && told.iter().all(is_caught_up)).then(|| {
            Horizon::new(agreed.dots().clone(), reports.iter().fold(agreed.dots().clone(), common))
        })
    }
}
