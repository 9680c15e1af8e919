//! Brings a replica up to date before it reports expiries or keyspace events. It may have missed a
//! renewal or an earlier write, or have a command's rows from read repair without their label.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use meridian_crdt::VnodeClock;
use meridian_service::{CallContext, Watch};
use meridian_types::{Millis, VnodeId};
use meridian_wire::v1::watch_fetch::Vnode;

use super::WatchSource;
use crate::cluster::TableRef;
use crate::load::Budget;

/// The probes get half the request timeout, because a node that is slower also sheds its writes.
/// They must end well before the fetch times out.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of vnodes that one fetch probes at once.
const MAX_PROBES: usize = 32;

/// The replica has every write that its local quorum had at some moment.
pub(super) struct Confirmation {
    pub(super) time: Millis,
    /// The replica's own clock at that moment.
    pub(super) clock: Arc<VnodeClock>,
}

/// The probed vnodes; `None` if one has no quorum. Those that ran out of time are left out.
pub(super) type Confirmed = BTreeMap<VnodeId, Option<Confirmation>>;

impl WatchSource {
    /// Probes the vnodes of a fetch that have expiries or events to report.
    pub(super) async fn confirm(
        &self,
        table: &TableRef,
        watch: &Watch,
        asked: &[Vnode],
    ) -> Confirmed {
        let is_due = |asked: &&Vnode| {
            watch.summaries && self.has_news(table, asked)
                || watch.expiries && asked.expired_since_ms.is_some()
        };
        let due = Vec::from_iter(asked.iter().filter(is_due).map(|it| VnodeId(it.vnode)));
        if due.is_empty() {
            return Confirmed::new();
        }
        let timeout = (self.env.options().request_timeout / 2).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        let call = CallContext { id: self.env.fresh_request_id(), timeout };
        let budget = &Budget::new(&call, self.env.now());
        let probe = |vnode| async move {
            let (time, clock) = (self.env.wall(), self.store.clock(table.keyspace.def.id, vnode));
            match self.prober.reach_local_quorum(budget, table, vnode).await {
                true => Some((vnode, Some(Confirmation { time, clock }))),
                false => (self.env.now() < budget.deadline()).then_some((vnode, None)),
            }
        };
        let probed: Vec<_> =
            futures::stream::iter(due).map(probe).buffered(MAX_PROBES).collect().await;
        probed.into_iter().flatten().collect()
    }

    fn has_news(&self, table: &TableRef, asked: &Vnode) -> bool {
        let clock = self.store.clock(table.keyspace.def.id, VnodeId(asked.vnode));
        let seen = asked.clock.as_ref().and_then(|it| VnodeClock::from_bytes(it).ok());
        seen.is_some_and(|seen| asked.initial && !clock.is_empty() || !clock.is_covered_by(&seen))
    }
}
