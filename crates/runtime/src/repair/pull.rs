//! Brings the rows of one vnode that a peer has and this node lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use meridian_crdt::{Entry, VnodeClock};
use meridian_node::limits::PULL_BATCH;
use meridian_repair::message::{
    HeldSpan, PullMany, PullPage, PullRequest, PulledPages, PulledRow, RepairReply, RepairRequest,
};
use meridian_repair::{
    PullAction, PullError, PullEvent, PullKind, PullOptions, PullSession, Pulled, Rest,
};
use meridian_store::StoreError;
use meridian_transport::Class;
use meridian_types::{KeyspaceId, Mutation, NodeId, VnodeId, broken};
use meridian_wire::replica::PeerBody;

use super::PAGE_BYTES;
use super::failures::pull_failed;
use super::session::{Before, Session, held};
use crate::exchange::Lost;
use crate::node::Inner;
use crate::pace::{FAR_BYTES_A_SECOND, NEAR_BYTES_A_SECOND};

/// How long a pull waits for one page.
const PAGE_TIMEOUT_MS: u64 = 10_000;

/// Vnodes of one group that are pulled at the same time where their first pages were not all: each has a page in memory.
const TOGETHER: usize = 8;

/// Brings what a peer has of several vnodes, each in a session of its own whose first page comes
/// with those of the others. Sessions that broke off before go on first.
pub(crate) async fn pull_many(
    inner: &Arc<Inner>,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnodes: &[VnodeId],
) -> Result<(), PullError> {
    for &vnode in vnodes {
        if let Some(rest) = inner.take_rest((peer, keyspace, vnode)) {
            let pulled = finish(inner, peer, keyspace, vnode, rest).await?;
            inner.peers.pulled(peer, pulled.rows);
        }
    }
    let mut left = before(inner, keyspace, vnodes);
    while !left.is_empty() {
        let asked = left.len();
        for session in first_pages(inner, peer, keyspace, &mut left, None).await? {
            let vnode = session.place().2;
            let pulled = run(inner, session).await?;
            inner.lags.brought(peer, (keyspace, vnode));
            inner.peers.pulled(peer, pulled.rows);
        }
        if left.len() == asked {
            return Err(PullError::NoProgress { page: 1 });
        }
    }
    Ok(())
}

/// Pulls several vnodes, their first pages together. Each comes to its own end, and those that do so at the same time are
/// told together; `None`: it broke off.
pub(crate) fn pull_each(
    inner: &Arc<Inner>,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnodes: Vec<VnodeId>,
    kind: PullKind,
) -> impl Stream<Item = Vec<(VnodeId, Option<Pulled>)>> {
    let begun = async move {
        let mut left = before(inner, keyspace, &vnodes);
        let begun = first_pages(inner, peer, keyspace, &mut left, Some(kind)).await;
        let mut begun: BTreeMap<VnodeId, Result<Session, PullError>> = match begun {
            Ok(begun) => begun.into_iter().map(|it| (it.place().2, Ok(it))).collect(),
            Err(error) => vnodes.iter().map(|vnode| (*vnode, Err(error.clone()))).collect(),
        };
        stream::iter(vnodes.into_iter().map(move |vnode| (vnode, begun.remove(&vnode))))
    };
    let end = move |(vnode, begun)| async move {
        let ended = match begun {
            Some(Ok(session)) => run(inner, session).await,
            Some(Err(error)) => Err(error),
            // It found no room in the answer, or the peer has an older version and knows only one at a time.
            None => pull(inner, peer, keyspace, vnode, kind).await,
        };
        match &ended {
            Ok(pulled) => inner.peers.pulled(peer, pulled.rows),
            Err(error) => pull_failed(inner, peer, keyspace, &[vnode], error),
        }
        (vnode, ended.ok())
    };
    stream::once(begun).flatten().map(end).buffer_unordered(TOGETHER).ready_chunks(PULL_BATCH)
}

fn before(inner: &Inner, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> BTreeMap<VnodeId, Before> {
    vnodes.iter().map(|vnode| (*vnode, Before::of(inner, keyspace, *vnode))).collect()
}

/// Asks for the first pages of several vnodes at once, and joins what comes with them. `all`: also where nothing is missing
/// here, in pulls of this kind. What the peer does not tell of stays in `left`.
async fn first_pages(
    inner: &Arc<Inner>,
    peer: NodeId,
    keyspace: KeyspaceId,
    left: &mut BTreeMap<VnodeId, Before>,
    all: Option<PullKind>,
) -> Result<Vec<Session>, PullError> {
    let kind = all.unwrap_or(PullKind::Missing);
    let vnodes = left.iter().map(|(vnode, before)| (*vnode, before.own.clone())).collect();
    // Half a pull is the first row.
    let max_bytes = if broken(Mutation::JoinClockOfHalfPull) { 1 } else { PAGE_BYTES };
    let (all, full) = (all.is_some(), kind == PullKind::Full);
    let held = match full {
        true => held_of(inner, keyspace, left.keys().copied().collect()).await?,
        false => Vec::new(),
    };
    let request = PullMany { keyspace, vnodes, max_bytes, all, full, held: held.clone() };
    let body = PeerBody::Repair(RepairRequest::PullMany(request));
    inner.wait_turn(peer).await;
    let answer = inner.ask(peer, Class::Background, None, body, PAGE_TIMEOUT_MS).await;
    if full && matches!(answer, Ok(PeerBody::Reply(_))) {
        // It does not know the question.
        return Ok(Vec::new());
    }
    let PulledPages { covered, pages } = told(answer)?;
    for vnode in covered {
        left.remove(&vnode);
        inner.lags.brought(peer, (keyspace, vnode));
    }
    let mut sessions = Vec::with_capacity(pages.len());
    for (vnode, page) in pages {
        if let Some(before) = left.remove(&vnode) {
            inner.note_page(peer, (keyspace, vnode), &page, &before.own);
            inner.meet((keyspace, vnode), &page).await.map_err(PullError::Store)?;
            let (options, now) = (options(keyspace, vnode, kind), inner.host.now());
            let told = held.iter().find(|(of, _)| *of == vnode).map(|(_, span)| span.clone());
            let told = told.into_iter().collect();
            sessions.push(Session::begin(peer, before, |own, out| {
                PullSession::with_page(options, own, told, page, now, out)
            }));
        }
    }
    join_all(inner, sessions).await
}

/// The first span of what is here of each vnode.
async fn held_of(
    inner: &Arc<Inner>,
    keyspace: KeyspaceId,
    vnodes: Vec<VnodeId>,
) -> Result<Vec<(VnodeId, HeldSpan)>, PullError> {
    let first = move |inner: &Arc<Inner>| {
        let mut first = Vec::with_capacity(vnodes.len());
        for vnode in vnodes {
            let (_, spans) = held(inner, (keyspace, vnode), None, 1)?;
            first.extend(spans.into_iter().map(|span| (vnode, span)));
        }
        Ok(first)
    };
    let found = inner.off_thread(first).await;
    let found = found.map_err(|given_up| PullError::Store(given_up.to_string()))?;
    found.map_err(|error: StoreError| PullError::Store(error.to_string()))
}

fn told(answer: Result<PeerBody, Lost>) -> Result<PulledPages, PullError> {
    match answer {
        Ok(PeerBody::RepairReply(RepairReply::Pages(pages))) => Ok(pages),
        Ok(PeerBody::RepairReply(RepairReply::Refused(why))) => Err(PullError::Refused(why)),
        Ok(_) => Err(PullError::Refused("unexpected reply".to_owned())),
        Err(Lost::Late) => Err(PullError::Timeout { page: 1, timeout_ms: PAGE_TIMEOUT_MS }),
        Err(Lost::Down | Lost::NotSent) => Err(PullError::PeerDown),
    }
}

/// Goes on with a session that broke off.
async fn finish(
    inner: &Arc<Inner>,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnode: VnodeId,
    rest: Rest,
) -> Result<Pulled, PullError> {
    let options = options(keyspace, vnode, PullKind::Missing);
    let begin =
        |own, out: &mut _| PullSession::go_on_with(options, own, rest, inner.host.now(), out);
    run(inner, Session::begin(peer, Before::of(inner, keyspace, vnode), begin)).await
}

/// Pulls a vnode in a session of its own.
async fn pull(
    inner: &Arc<Inner>,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnode: VnodeId,
    kind: PullKind,
) -> Result<Pulled, PullError> {
    run(inner, start(inner, peer, keyspace, vnode, kind)).await
}

fn start(
    inner: &Inner,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnode: VnodeId,
    kind: PullKind,
) -> Session {
    let options = options(keyspace, vnode, kind);
    let begin = |own, out: &mut _| PullSession::start(options, own, inner.host.now(), out);
    Session::begin(peer, Before::of(inner, keyspace, vnode), begin)
}

fn options(keyspace: KeyspaceId, vnode: VnodeId, kind: PullKind) -> PullOptions {
    let (page_bytes, page_timeout_ms) = (PAGE_BYTES, PAGE_TIMEOUT_MS);
    PullOptions { keyspace, vnode, kind, page_bytes, page_timeout_ms }
}

/// Runs a session to its end. Where the peer has forgotten what is missing here, the vnode is pulled in full.
async fn run(inner: &Arc<Inner>, session: Session) -> Result<Pulled, PullError> {
    let (peer, keyspace, vnode) = session.place();
    let ended = come_to_end(inner, session).await;
    if !matches!(ended, Err(PullError::MustSweep)) {
        return ended;
    }
    let peer_name = inner.name_of(peer);
    tracing::info!(peer = peer_name, %vnode, "the vnode is behind the peer's tombstone garbage collection; starting a full sync");
    come_to_end(inner, start(inner, peer, keyspace, vnode, PullKind::Full)).await
}

async fn come_to_end(inner: &Arc<Inner>, mut session: Session) -> Result<Pulled, PullError> {
    loop {
        match session.actions.pop() {
            None => return Err(PullError::PeerDown),
            Some(PullAction::Request(request)) => {
                let event = ask_page(inner, session.peer, request).await;
                session.step(inner, event);
            }
            Some(PullAction::Ended(result)) => {
                if let Some(rest) = session.machine.rest() {
                    inner.keep_rest(session.place(), rest);
                }
                return result;
            }
            Some(to_be_done) => {
                session.actions.push(to_be_done);
                let joined = join_all(inner, vec![session]).await?;
                let Some(joined) = joined.into_iter().next() else {
                    return Err(PullError::PeerDown);
                };
                session = joined;
            }
        }
    }
}

/// Joins what sessions have, until each is over or must ask its peer: all in one work, for a vnode that few rows are
/// missing of costs less than a change of threads.
async fn join_all(
    inner: &Arc<Inner>,
    mut sessions: Vec<Session>,
) -> Result<Vec<Session>, PullError> {
    inner.pace_repair(sessions.iter().map(Session::bytes).sum()).await;
    let join = move |inner: &Arc<Inner>| {
        sessions.iter_mut().try_for_each(|session| session.join(inner)).map(|()| sessions)
    };
    let joined = inner.off_thread(join).await;
    joined.unwrap_or_else(|given_up| Err(PullError::Store(given_up.to_string())))
}

async fn ask_page(inner: &Arc<Inner>, peer: NodeId, request: PullRequest) -> PullEvent {
    let (place, own) = ((request.keyspace, request.vnode), request.clock.clone());
    let body = PeerBody::Repair(RepairRequest::Pull(request));
    inner.wait_turn(peer).await;
    match inner.ask(peer, Class::Background, None, body, PAGE_TIMEOUT_MS).await {
        Ok(PeerBody::RepairReply(RepairReply::Page(page))) => {
            inner.note_page(peer, place, &page, &own);
            match inner.meet(place, &page).await {
                Ok(()) => PullEvent::PageArrived(page),
                Err(why) => PullEvent::JoinFailed(why),
            }
        }
        Ok(PeerBody::RepairReply(RepairReply::Refused(why))) => PullEvent::Refused(why),
        Ok(_) => PullEvent::Refused("unexpected reply".to_owned()),
        Err(Lost::Late) => PullEvent::Refused("timed out waiting for a page".to_owned()),
        Err(Lost::Down | Lost::NotSent) => PullEvent::PeerDown,
    }
}

/// What rows bring, about.
pub(super) fn bytes_of(rows: &[PulledRow]) -> u64 {
    let value = |entry: &Entry| entry.value.as_ref().map_or(0, Bytes::len);
    let row = |PulledRow { key, row, .. }: &PulledRow| {
        key.len() + row.entries().iter().map(value).sum::<usize>()
    };
    rows.iter().map(row).sum::<usize>() as u64
}

impl Inner {
    /// How many bytes of rows may come from a peer or go to it in a second; `None`: as many as can.
    pub(super) fn rows_a_second(&self, peer: NodeId) -> Option<u64> {
        match self.is_near(peer) {
            true => self.shares.is_asked().then_some(NEAR_BYTES_A_SECOND),
            false => Some(FAR_BYTES_A_SECOND),
        }
    }

    /// Waits until what came from a peer is paid for.
    async fn wait_turn(&self, peer: NodeId) {
        let pause = self.paces.incoming.pause(peer, self.host.now());
        if pause > 0 {
            self.host.pause(pause).await;
        }
    }

    /// A page came: what it cost, and what was missing.
    fn note_page(
        &self,
        peer: NodeId,
        place: (KeyspaceId, VnodeId),
        page: &PullPage,
        own: &VnodeClock,
    ) {
        if let Some(rate) = self.rows_a_second(peer) {
            self.paces.incoming.came(peer, bytes_of(&page.rows), rate, self.host.now());
        }
        let (behind, ahead) = (page.clock.beyond(own).len(), own.beyond(&page.clock).len());
        self.lags.seen(peer, place, behind, ahead);
        let entries = page.rows.iter().flat_map(|row| row.row.entries());
        let missing = entries.filter(|entry| !own.contains(entry.dot));
        if let Some(oldest) = missing.map(|entry| entry.stamp.millis()).min() {
            self.lags.saw_row(peer, place, oldest);
        }
    }

    /// Before a page is joined: whether what it says of closed lives is the same here (rule 13).
    async fn meet(
        self: &Arc<Self>,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        page: &PullPage,
    ) -> Result<(), String> {
        let own = self.store.clock(keyspace, vnode);
        let mut lives = page.clock.dots().actors().map(|(actor, _)| actor);
        if page.closings.is_empty() && !lives.any(|life| own.dots().is_closed(life)) {
            return Ok(());
        }
        let (clock, closings) = (page.clock.clone(), page.closings.clone());
        let met = self.off_thread(move |inner| {
            inner.store.meet(keyspace, vnode, &clock, &closings).map_err(|error| error.to_string())
        });
        met.await.unwrap_or_else(|given_up| Err(given_up.to_string()))
    }
}
