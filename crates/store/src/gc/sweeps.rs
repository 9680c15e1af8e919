//! Sweep reports, from which a replica derives its [`Horizon`] for typed tables.
//!
//! A sweep report is an [`Evidence`] with other contents. Its clock holds the dots that were stable
//! during the replica's last complete, durable collection pass. Its promise holds the last counter
//! that the replica has used or reserved.

use std::collections::BTreeMap;

use meridian_crdt::typed::Horizon;
use meridian_crdt::{Actor, DotSet, Evidence, Promise, VnodeClock};
use meridian_types::{Hlc, KeyspaceId, VnodeId};

use crate::error::StoreError;
use crate::store::{Inner, Store};
use crate::vnode::locks::Vnode;

impl Store {
    /// Whether collection in a keyspace needs sweep reports.
    #[must_use]
    pub fn has_typed_tables(&self, keyspace: KeyspaceId) -> bool {
        let view = self.inner.view.load();
        view.tables.values().any(|table| table.def.keyspace == keyspace && table.is_typed())
    }

    /// This replica's sweep reports. It has none for a vnode that is fresh or rebuilding.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn sweep_reports(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        let inner = &*self.inner;
        let known = inner.vnodes_with(keyspace, vnodes)?;
        let report = |id: &VnodeId| {
            let mut vnode = known.lock(*id);
            inner.is_proven(&vnode).then(|| {
                let swept = vnode.forgetting.report_sweep(inner.db.durable_seqno());
                let promise = Promise { counter: inner.last_counter(&vnode), stamp: Hlc::ZERO };
                (*id, Evidence { clock: swept.into(), promises: [(inner.actor, promise)].into() })
            })
        };
        Ok(vnodes.iter().filter_map(report).collect())
    }
}

impl Inner {
    fn last_counter(&self, vnode: &Vnode) -> u64 {
        let (keyspace, id) = vnode.id();
        vnode.clock().highest(self.actor).max(self.reservations.highest(keyspace, id))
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
        last.insert(self.actor, self.last_counter(vnode));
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
