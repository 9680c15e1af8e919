//! Tells a watcher which vnodes it must fetch.
//!
//! A poll that names its keys is not woken by other writes. Those still move the vnodes' clocks, and
//! a cursor that fell behind them would expire. So every [`POLL_MS`] an answer is a *refresh*: it
//! carries the clocks of the vnodes that had only such writes.

use meridian_service::RequestError;
use meridian_store::Interest;
use meridian_types::{Epoch, KeyspaceId, Millis, ReadClass, VnodeId};
use meridian_wire::v1;
use meridian_wire::v1::watch_polled::Unaffected;

use super::{POLL_MS, RESPONSE_BYTES, WatchSource, failed};

impl WatchSource {
    pub(super) async fn poll(&self, poll: v1::WatchPoll) -> Result<v1::WatchPolled, RequestError> {
        let start = *self.start.get_or_init(|| self.env.random() ^ self.env.wall().0);
        let (keyspace, since) = (KeyspaceId(poll.keyspace), poll.since);
        let since = since.filter(|since| since.start == start);
        // A vnode's next replica refuses a cursor from before its copy, so none may lag in a move.
        let keys = poll.keys.as_ref().filter(|_| self.is_settled(keyspace));
        let interest = match keys {
            Some(it) if it.is_key => Interest::Key { table: &it.table, key: &it.prefix },
            Some(it) => Interest::Prefix { table: &it.table, prefix: &it.prefix },
            None => poll.vnode.map(VnodeId).map_or(Interest::Keyspace, Interest::Vnode),
        };
        let mut subscription = self.store.subscribe(keyspace, &interest).map_err(failed)?;
        let stops_filtering = poll.keys.is_some() && keys.is_none();
        let from = since.map(|it| if stops_filtering { it.refreshed } else { it.sequence });
        let (filtered, timeout) = (since.filter(|_| keys.is_some()), self.env.now().plus(POLL_MS));
        let deadline = filtered.map_or(timeout, |it| timeout.min(Millis(it.next_refresh_ms)));
        tokio::select! {
            biased;
            () = subscription.changed(from) => {}
            () = self.env.sleep(deadline) => {}
        }

        let now = self.env.now();
        let refresh = filtered.filter(|_| now >= deadline);
        let refresh = refresh.map(|it| subscription.all_changes(it.refreshed));
        let mut answer = self.clocks(keyspace, refresh.iter().flat_map(|it| &it.vnodes).flatten());
        // This follows the clocks, so it names every vnode whose clock has a matching write.
        let changed = subscription.changes(from);
        answer.all = changed.vnodes.is_none();
        let matching = changed.vnodes.unwrap_or_default();
        answer.unaffected.retain(|it| matching.binary_search(&VnodeId(it.vnode)).is_err());
        answer.vnodes.extend(matching.iter().map(|vnode| vnode.0));
        if !answer.unaffected.is_empty() {
            // A crash of this process must not expire a cursor.
            self.replica.committed(&self.store.latest()).await.map_err(failed)?;
        }

        let (refreshed, next_refresh_ms) = match (refresh, filtered) {
            (Some(refresh), _) => (refresh.position, now.plus(POLL_MS).0),
            (None, Some(since)) => (since.refreshed, since.next_refresh_ms),
            (None, None) => (changed.position, now.plus(POLL_MS).0),
        };
        let sequence = changed.position;
        Ok(v1::WatchPolled {
            position: Some(v1::WatchPosition { start, sequence, refreshed, next_refresh_ms }),
            started_ms: self.starts.current(),
            rolled_back: self.starts.has_undone(poll.known_start_ms),
            wiped: self.starts.began_after(poll.known_start_ms),
            ..answer
        })
    }

    fn is_settled(&self, keyspace: KeyspaceId) -> bool {
        self.cluster.catalog().keyspace(keyspace).is_some_and(|view| view.is_settled())
    }

    /// Vnodes that cannot be read, or do not fit, are left to a fetch.
    fn clocks<'a>(
        &self,
        keyspace: KeyspaceId,
        vnodes: impl Iterator<Item = &'a VnodeId>,
    ) -> v1::WatchPolled {
        let (mut answer, mut bytes) = (v1::WatchPolled::default(), 0);
        for &vnode in vnodes {
            if bytes < RESPONSE_BYTES
                && self.replica.check_read(keyspace, vnode, Epoch(0), ReadClass::One).is_ok()
            {
                let clock = self.store.clock(keyspace, vnode).to_bytes();
                bytes += clock.len();
                answer.unaffected.push(Unaffected { vnode: vnode.0, clock: clock.into() });
            } else {
                answer.vnodes.push(vnode.0);
            }
        }
        answer
    }
}
