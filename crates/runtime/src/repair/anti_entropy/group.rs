//! Pulls the vnodes of a rebuild or a move in groups, which share their messages and syncs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{Either, join_all, select};
use futures::stream::{Stream, StreamExt};
use futures::{FutureExt, stream};
use meridian_repair::{PullError, PullKind, Pulled};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::AntiEntropy;
use super::session::Session;
use crate::env::Spawner;
use crate::repair::STREAM_PAGE_FACTOR;

/// How many pages of a group are under way after the first ones. Each is held in memory.
pub(super) const TOGETHER: usize = 8;

/// The same for the full pulls of all groups. Each may be writing an SSTable.
pub(super) const MAX_FULL_PULLS: usize = 4 * TOGETHER;

/// How long a finished pull waits for others. Every later step has its messages and syncs once
/// for the vnodes that are reported together.
const GATHER_MS: u64 = 1_000;

/// How often a waiting pull checks whether its vnode's stream has ended.
const STREAM_POLL_MS: u64 = 50;

/// A pull that needs no further page.
enum Received {
    Ended(Pulled),
    /// It waits for its installation or its receipts.
    Waiting(Box<Session>),
}

impl AntiEntropy {
    /// Pulls several vnodes with their first pages together. Vnodes that finish at the same time
    /// are reported together; `None` means that the pull failed.
    pub(crate) fn pull_each(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: Vec<VnodeId>,
        kind: PullKind,
    ) -> impl Stream<Item = Vec<(VnodeId, Option<Pulled>)>> {
        let is_full = kind == PullKind::Full;
        let may_stream =
            is_full && vnodes.iter().any(|it| self.store.state(keyspace, *it).awaits_stream());
        let weight = if may_stream { STREAM_PAGE_FACTOR } else { 1 };
        let width = u32::try_from((weight * vnodes.len()).min(TOGETHER)).unwrap_or(1);
        let begun = async move {
            let mut left = self.before(keyspace, &vnodes);
            let begun = self.first_pages(peer, keyspace, &mut left, Some(kind)).await;
            let mut begun: BTreeMap<VnodeId, Result<Session, PullError>> = match begun {
                Ok(begun) => begun.into_iter().map(|it| (it.place().2, Ok(it))).collect(),
                Err(error) => vnodes.iter().map(|vnode| (*vnode, Err(error.clone()))).collect(),
            };
            stream::iter(vnodes.into_iter().map(move |vnode| (vnode, begun.remove(&vnode))))
        };
        let end = move |(vnode, begun)| async move {
            let received = match begun {
                Some(Ok(session)) => self.receive(session).await,
                Some(Err(error)) => Err(error),
                // The vnode did not fit into the reply.
                None => self.receive(self.start_alone(peer, keyspace, vnode, kind)).await,
            };
            (vnode, received)
        };
        let ended = stream::once(begun).flatten().map(end).buffer_unordered(TOGETHER / weight);
        stream::unfold((Box::pin(ended.fuse()), None), move |(mut ended, mut turn)| async move {
            if is_full && turn.is_none() {
                turn = self.full_pulls.acquire_many(width).await.ok();
            }
            let mut group = vec![ended.next().await?];
            let mut late = self.env.sleep(self.env.now().plus(GATHER_MS));
            while let Either::Left((Some(next), _)) = select(ended.next(), &mut late).await {
                group.push(next);
            }
            group.extend(std::iter::from_fn(|| ended.next().now_or_never().flatten()));
            let mut reports = Vec::with_capacity(group.len());
            for (vnode, result) in self.end_together(group).await {
                self.count(peer, (keyspace, vnode), &result);
                if may_stream && result.is_err() {
                    self.progress.ended((keyspace, vnode), false);
                }
                reports.push((vnode, result.ok()));
            }
            Some((reports, (ended, turn)))
        })
    }

    /// Streams an arriving vnode ahead of its turn, or awaits its stream, because a request needs it.
    /// Pulling the missing writes instead would copy it row by row, and without a rate limit.
    pub(crate) async fn fill_early(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) {
        let is_due = || {
            self.rebuild_state.is_arriving(keyspace, vnode)
                && self.store.is_unfilled(keyspace, vnode)
        };
        if is_due()
            && let Ok(_turn) = self.early_fills.acquire().await
            && is_due()
        {
            let mut session = self.start_alone(peer, keyspace, vnode, PullKind::Full);
            session.class = Class::Foreground;
            let received = self.receive(session).await;
            for (_, result) in self.end_together(vec![(vnode, received)]).await {
                self.count(peer, (keyspace, vnode), &result);
            }
        }
        self.await_stream(keyspace, vnode).await;
    }

    /// Any other pull of an arriving vnode would make its running stream join row by row.
    pub(super) async fn await_stream(&self, keyspace: KeyspaceId, vnode: VnodeId) {
        while self.rebuild_state.is_arriving(keyspace, vnode)
            && self.store.is_streaming(keyspace, vnode)
            && !self.env.is_stopping()
        {
            self.env.pause(STREAM_POLL_MS).await;
        }
    }

    pub(super) fn count(
        &self,
        peer: NodeId,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        result: &Result<Pulled, PullError>,
    ) {
        match result {
            Ok(pulled) => self.cluster.peers().pulled(peer, pulled.rows),
            Err(error) => self.pull_failed(peer, keyspace, &[vnode], error),
        }
    }

    async fn receive(self: &Arc<Self>, session: Session) -> Result<Received, PullError> {
        let session = self.advance(session).await?;
        match session.awaits_install() || session.awaits_receipts().is_some() {
            true => Ok(Received::Waiting(Box::new(session))),
            false => self.run(session).await.map(Received::Ended),
        }
    }

    /// Installs the SSTables of a group's streams, copies its receipts, and ends its pulls.
    async fn end_together(
        self: &Arc<Self>,
        group: Vec<(VnodeId, Result<Received, PullError>)>,
    ) -> Vec<(VnodeId, Result<Pulled, PullError>)> {
        let (mut ended, mut streams, mut installed) = (Vec::new(), Vec::new(), Vec::new());
        for (vnode, received) in group {
            match received {
                Ok(Received::Waiting(it)) if it.awaits_install() => streams.push(*it),
                Ok(Received::Waiting(session)) => installed.push(*session),
                Ok(Received::Ended(pulled)) => ended.push((vnode, Ok(pulled))),
                Err(error) => ended.push((vnode, Err(error))),
            }
        }
        for (vnode, session) in vnodes_of(&streams).into_iter().zip(self.install(streams).await) {
            match session {
                Ok(session) => installed.push(session),
                Err(error) => ended.push((vnode, Err(error))),
            }
        }
        let vnodes = vnodes_of(&installed).into_iter();
        match self.with_receipts(installed).await {
            Ok(sessions) => {
                let results = join_all(sessions.into_iter().map(|it| self.run(it))).await;
                ended.extend(vnodes.zip(results));
            }
            Err(error) => ended.extend(vnodes.map(|vnode| (vnode, Err(error.clone())))),
        }
        ended
    }

    async fn install(
        self: &Arc<Self>,
        mut streams: Vec<Session>,
    ) -> Vec<Result<Session, PullError>> {
        let count = streams.len();
        if count == 0 {
            return Vec::new();
        }
        let install = move |this: &Arc<Self>| {
            Session::install(&mut streams, this);
            Vec::from_iter(streams.into_iter().map(|mut it| it.join(this).map(|()| it)))
        };
        self.off_thread(install).await.unwrap_or_else(|aborted| {
            (0..count).map(|_| Err(PullError::Store(aborted.to_string()))).collect()
        })
    }
}

fn vnodes_of(sessions: &[Session]) -> Vec<VnodeId> {
    sessions.iter().map(|session| session.place().2).collect()
}
