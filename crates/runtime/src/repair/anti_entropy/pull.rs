//! Pulls the rows of a vnode that a peer has and this node lacks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::Entry;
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

use super::session::{Before, Session};
use super::{AntiEntropy, ReceiptCopy};
use crate::env::Spawner;
use crate::load::Direction;
use crate::net::RpcError;
use crate::repair::{PAGE_BYTES, STREAM_PAGE_FACTOR};

/// How long a pull waits for one page.
pub(super) const PAGE_TIMEOUT_MS: u64 = 10_000;

/// How long a stream asks again for a page before it gives up, and the pause between its requests.
const RESUME_FOR_MS: u64 = 15_000;
const RESUME_PAUSE_MS: u64 = 250;

impl AntiEntropy {
    /// Pulls vnodes that differ from a peer's. Another datacenter is asked only for what no local
    /// replica has or is fetching.
    pub(super) async fn pull_differences(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) {
        let pull = |peer: NodeId, mut vnodes: Vec<VnodeId>| async move {
            // The control plane may not know yet that a rebuild will stream a vnode.
            vnodes.retain(|vnode| {
                let state = self.store.state(keyspace, *vnode);
                !state.awaits_stream() || state.swept.contains_key(&peer)
            });
            let rows = self.pull_many(peer, keyspace, &vnodes).await;
            rows.inspect_err(|error| self.pull_failed(peer, keyspace, &vnodes, error))
        };
        if self.cluster.is_near(peer) {
            return drop(pull(peer, vnodes.into()).await);
        }
        let turn = self.neighbours.claim(keyspace, vnodes).await;
        for (neighbour, shared) in turn.neighbours.clone() {
            drop(pull(neighbour, shared).await);
        }
        if pull(peer, turn.vnodes.clone()).await != Ok(0) {
            turn.announce();
        }
    }

    /// Pulls several vnodes from a peer, with one request for all their first pages. Interrupted
    /// pulls are resumed first. Returns the number of rows.
    pub(crate) async fn pull_many(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<u64, PullError> {
        let mut rows = 0;
        let is_filled = |it: &VnodeId| !self.rebuild_state.is_arriving(keyspace, *it);
        let vnodes = &Vec::from_iter(vnodes.iter().copied().filter(is_filled));
        for &vnode in vnodes {
            if let Some(rest) = self.take_resume_point((peer, keyspace, vnode)) {
                let pulled = self.finish(peer, keyspace, vnode, rest).await?;
                rows += pulled.rows;
                self.cluster.peers().pulled(peer, pulled.rows);
            }
        }
        let mut left = self.before(keyspace, vnodes);
        while !left.is_empty() {
            let asked = left.len();
            for session in self.first_pages(peer, keyspace, &mut left, None).await? {
                let pulled = self.run(session).await?;
                rows += pulled.rows;
                self.cluster.peers().pulled(peer, pulled.rows);
            }
            if left.len() == asked {
                return Err(PullError::NoProgress { page: 1 });
            }
            // With older clocks, the writes that have arrived meanwhile would come again.
            left = self.before(keyspace, &Vec::from_iter(left.into_keys()));
        }
        Ok(rows)
    }

    /// Pulls a vnode for a waiting request: ahead of background traffic and without throttling.
    pub(crate) async fn pull_urgently(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) {
        let mut session = self.start(peer, keyspace, vnode, PullKind::Missing);
        session.class = Class::Foreground;
        self.count(peer, (keyspace, vnode), &self.run(session).await);
    }

    pub(super) fn before(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> BTreeMap<VnodeId, Before> {
        vnodes.iter().map(|vnode| (*vnode, Before::of(self, keyspace, *vnode))).collect()
    }

    /// Requests the first pages of several vnodes and joins them. With `all`, vnodes that lack
    /// nothing are included too. Vnodes that the reply omits stay in `left`.
    pub(super) async fn first_pages(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        left: &mut BTreeMap<VnodeId, Before>,
        all: Option<PullKind>,
    ) -> Result<Vec<Session>, PullError> {
        let kind = all.unwrap_or(PullKind::Missing);
        let vnodes = left.iter().map(|(vnode, before)| (*vnode, before.own.clone())).collect();
        // The injected fault stops the pull after its first row.
        let max_bytes = if broken(Mutation::JoinClockOfHalfPull) { 1 } else { PAGE_BYTES };
        let (all, full) = (all.is_some(), kind == PullKind::Full);
        let held = match full {
            true => self.held_of(keyspace, left.keys().copied().collect()).await?,
            false => Vec::new(),
        };
        let stream = self.stream_number(full && left.values().any(|it| it.awaits_stream));
        let request =
            PullMany { keyspace, vnodes, max_bytes, all, full, held: held.clone(), stream };
        let body = PeerBody::Repair(RepairRequest::PullMany(request));
        self.load.await_turn(peer).await;
        let answer = self.rpc.ask(peer, Class::Background, None, body, PAGE_TIMEOUT_MS).await;
        if full && matches!(answer, Ok(PeerBody::Reply(_))) {
            // The peer does not support this request.
            return Ok(Vec::new());
        }
        let RepairReply::Pages(PulledPages { covered, pages }) = reply_of(answer)? else {
            return Err(unexpected_reply());
        };
        for vnode in covered {
            left.remove(&vnode);
        }
        let mut sessions = Vec::with_capacity(pages.len());
        for (vnode, page) in pages {
            if let Some(before) = left.remove(&vnode) {
                self.note_page(peer, &page);
                self.meet((keyspace, vnode), &page).await.map_err(PullError::Store)?;
                let (options, now) = (options(keyspace, vnode, kind), self.env.now());
                let told = held.iter().find(|(of, _)| *of == vnode).map(|(_, span)| span.clone());
                let told = told.into_iter().collect();
                let record = page.vote_record.clone();
                let mut session = Session::begin(peer, before, |own, out| {
                    PullSession::with_page(options, own, told, page, now, out)
                });
                session.vote_record = (all || session.vote_record.is_some()).then_some(record);
                session.lacks_receipts |= all;
                session.stream = stream;
                sessions.push(session);
            }
        }
        self.with_receipts(self.join_all(sessions).await?).await
    }

    /// The digest of the first span of each local vnode.
    async fn held_of(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnodes: Vec<VnodeId>,
    ) -> Result<Vec<(VnodeId, HeldSpan)>, PullError> {
        let first = move |this: &Arc<Self>| {
            let mut first = Vec::with_capacity(vnodes.len());
            for vnode in vnodes {
                let (_, spans) = this.held((keyspace, vnode), None, 1, None)?;
                first.extend(spans.into_iter().map(|span| (vnode, span)));
            }
            Ok::<_, StoreError>(first)
        };
        self.try_off_thread(first).await.map_err(PullError::Store)
    }

    /// Resumes an interrupted pull.
    async fn finish(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rest: Rest,
    ) -> Result<Pulled, PullError> {
        let options = options(keyspace, vnode, PullKind::Missing);
        let begin =
            |own, out: &mut _| PullSession::go_on_with(options, own, rest, self.env.now(), out);
        self.run(Session::begin(peer, Before::of(self, keyspace, vnode), begin)).await
    }

    /// Starts the session of a vnode whose first page did not come with those of its group.
    pub(super) fn start_alone(
        &self,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        kind: PullKind,
    ) -> Session {
        let mut session = self.start(peer, keyspace, vnode, kind);
        session.vote_record.get_or_insert_default();
        session.lacks_receipts = true;
        session.stream = self.stream_number(session.is_full() && session.awaits_stream);
        session
    }

    fn stream_number(&self, may_stream: bool) -> u64 {
        if may_stream { self.last_stream.fetch_add(1, Ordering::Relaxed) + 1 } else { 0 }
    }

    fn start(&self, peer: NodeId, keyspace: KeyspaceId, vnode: VnodeId, kind: PullKind) -> Session {
        let options = options(keyspace, vnode, kind);
        let begin = |own, out: &mut _| PullSession::start(options, own, self.env.now(), out);
        Session::begin(peer, Before::of(self, keyspace, vnode), begin)
    }

    /// Runs a session to its end. If the peer has collected tombstones that this node lacks, the
    /// vnode is pulled in full.
    pub(super) async fn run(self: &Arc<Self>, session: Session) -> Result<Pulled, PullError> {
        let (peer, keyspace, vnode) = session.place();
        let (inherits, lacks_receipts) = (session.vote_record.is_some(), session.lacks_receipts);
        let fills = session.awaits_stream && session.is_full();
        let ended = self.run_to_end(session).await;
        if fills {
            self.progress.ended(
                (keyspace, vnode),
                ended.as_ref().is_ok_and(|it| it.from_sound || it.rows > 0),
            );
        }
        if !matches!(ended, Err(PullError::MustSweep)) {
            return ended;
        }
        let peer_name = self.cluster.name_of(peer);
        tracing::info!(
            peer = peer_name,
            %vnode,
            "the vnode is behind the peer's tombstone garbage collection; starting a full sync"
        );
        let mut session = self.start(peer, keyspace, vnode, PullKind::Full);
        session.vote_record = inherits.then(Bytes::new);
        session.lacks_receipts |= lacks_receipts;
        self.run_to_end(session).await
    }

    async fn run_to_end(self: &Arc<Self>, session: Session) -> Result<Pulled, PullError> {
        let sessions = self.with_receipts(vec![self.advance(session).await?]).await?;
        let mut session = sessions.into_iter().next().ok_or(PullError::PeerDown)?;
        if let Some(rest) = session.machine.rest() {
            self.save_resume_point(session.place(), rest);
        }
        match session.actions.pop() {
            Some(PullAction::Ended(result)) => result,
            _ => Err(PullError::Store("the stream has no group to install it".to_owned())),
        }
    }

    /// Runs a session until it has ended, or waits for its installation or its receipts.
    pub(super) async fn advance(
        self: &Arc<Self>,
        mut session: Session,
    ) -> Result<Session, PullError> {
        while !session.awaits_install() && !session.machine.is_over() {
            match session.actions.pop() {
                None => return Err(PullError::PeerDown),
                Some(PullAction::Request(request)) => {
                    let event = self.next_page(&session, request).await;
                    session.step(self, event);
                    if session.stream != 0 {
                        // Only the first page of a stream may pass the rate limits.
                        session.class = Class::Background;
                    }
                }
                Some(to_be_done) => {
                    session.actions.push(to_be_done);
                    let joined = self.join_all(vec![session]).await?;
                    let Some(joined) = joined.into_iter().next() else {
                        return Err(PullError::PeerDown);
                    };
                    session = joined;
                    if session.awaits_receipts().is_some() {
                        break;
                    }
                }
            }
        }
        Ok(session)
    }

    /// Joins the pages of several sessions until each is finished or needs its peer.
    async fn join_all(self: &Arc<Self>, sessions: Vec<Session>) -> Result<Vec<Session>, PullError> {
        if sessions.iter().any(Session::is_full) {
            let unstarted = sessions.iter().filter(|it| it.stream != 0 && !it.is_stream());
            for (_, keyspace, vnode) in Vec::from_iter(unstarted.map(Session::place)) {
                self.await_stream(keyspace, vnode).await;
            }
            self.load.note_streaming();
            for session in sessions.iter().filter(|it| it.awaits_stream && it.bytes() > 0) {
                let (_, keyspace, vnode) = session.place();
                self.progress.received((keyspace, vnode), session.bytes(), self.env.now());
            }
        } else if sessions.iter().all(|session| session.class == Class::Background) {
            self.load.throttle_repair(sessions.iter().map(Session::bytes).sum()).await;
        }
        self.join_in_one_job(sessions).await
    }

    /// Ends those sessions that wait only for receipts. They have one peer and one keyspace, and
    /// share one copy, which seeks once in every period of receipts however few vnodes it covers.
    pub(super) async fn with_receipts(
        self: &Arc<Self>,
        mut sessions: Vec<Session>,
    ) -> Result<Vec<Session>, PullError> {
        let (mut pulled, mut source) = (BTreeMap::new(), None);
        for session in &mut sessions {
            if let Some(clock) = session.awaits_receipts().cloned() {
                let (peer, keyspace, vnode) = session.place();
                pulled.insert(vnode, clock);
                source = Some((peer, keyspace, session.class));
                session.lacks_receipts = false;
            }
        }
        let Some((peer, keyspace, class)) = source else { return Ok(sessions) };
        let is_repeat = self.rebuild_state.has_receipts_of(peer, keyspace, pulled.keys());
        // A failure drops the sessions, so none of them ends without its receipts.
        self.copy_receipts(ReceiptCopy { peer, keyspace, pulled, class, is_repeat }).await?;
        self.join_in_one_job(sessions).await
    }

    /// Joining a few rows costs less than a thread switch.
    async fn join_in_one_job(
        self: &Arc<Self>,
        mut sessions: Vec<Session>,
    ) -> Result<Vec<Session>, PullError> {
        let join = move |this: &Arc<Self>| {
            sessions.iter_mut().try_for_each(|session| session.join(this)).map(|()| sessions)
        };
        let joined = self.off_thread(join).await;
        joined.unwrap_or_else(|aborted| Err(PullError::Store(aborted.to_string())))
    }

    /// A stream outlasts a short outage, because it would otherwise start its vnode over.
    async fn next_page(self: &Arc<Self>, session: &Session, request: PullRequest) -> PullEvent {
        let (mut request, mut failed) = (PullRequest { stream: session.stream, ..request }, None);
        if request.stream != 0 && request.held.is_empty() {
            request.max_bytes *= STREAM_PAGE_FACTOR;
        }
        loop {
            let event = self.ask_page(session.peer, session.class, request.clone()).await;
            let now = self.env.now();
            match &event {
                PullEvent::PageArrived(page)
                    if failed.is_some()
                        && session.machine.first().is_some_and(|it| it.0 != page.clock) =>
                {
                    return PullEvent::Refused("the snapshot of the stream is gone".to_owned());
                }
                PullEvent::PeerDown | PullEvent::Refused(_)
                    if session.is_stream()
                        && !self.env.is_stopping()
                        && now.since(*failed.get_or_insert(now)) < RESUME_FOR_MS => {}
                _ => return event,
            }
            self.env.pause(RESUME_PAUSE_MS).await;
        }
    }

    async fn ask_page(
        self: &Arc<Self>,
        peer: NodeId,
        class: Class,
        request: PullRequest,
    ) -> PullEvent {
        let place = (request.keyspace, request.vnode);
        let body = PeerBody::Repair(RepairRequest::Pull(request));
        if class == Class::Background {
            self.load.await_turn(peer).await;
        }
        match self.rpc.ask(peer, class, None, body, PAGE_TIMEOUT_MS).await {
            Ok(PeerBody::RepairReply(RepairReply::Page(page))) => {
                self.note_page(peer, &page);
                match self.meet(place, &page).await {
                    Ok(()) => PullEvent::PageArrived(page),
                    Err(why) => PullEvent::JoinFailed(why),
                }
            }
            Ok(PeerBody::RepairReply(RepairReply::Refused(why))) => PullEvent::Refused(why),
            Ok(_) => PullEvent::Refused("unexpected reply".to_owned()),
            Err(RpcError::Late) => PullEvent::Refused("timed out waiting for a page".to_owned()),
            Err(RpcError::Down | RpcError::NotSent) => PullEvent::PeerDown,
        }
    }

    /// Charges a page to the rate limit.
    fn note_page(&self, peer: NodeId, page: &PullPage) {
        self.neighbours.page_arrived(peer);
        self.load.charge(Direction::In, peer, bytes_of(&page.rows));
    }

    /// Checks, before a page is joined, that both replicas agree on the retired incarnations, and
    /// adopts what the peer knows of collected tombstones.
    async fn meet(
        self: &Arc<Self>,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        page: &PullPage,
    ) -> Result<(), String> {
        let own = self.store.clock(keyspace, vnode);
        let mut lives = page.clock.dots().actors().map(|(actor, _)| actor);
        let has_retired = !page.closings.is_empty() || lives.any(|life| own.dots().is_closed(life));
        if !has_retired && page.collected.is_empty() {
            return Ok(());
        }
        let (clock, closings) = (page.clock.clone(), page.closings.clone());
        let collected = page.collected.clone();
        let met = self.try_off_thread(move |this| {
            this.store.meet(keyspace, vnode, &clock, &closings)?;
            this.store.inherit_collected(keyspace, vnode, &collected, this.env.wall())
        });
        met.await
    }

    /// Counts and logs a failed pull.
    pub(super) fn pull_failed(
        &self,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        error: &PullError,
    ) {
        self.cluster.peers().exchange_failed(peer);
        // The transport logs lost links.
        if *error == PullError::PeerDown || self.env.is_stopping() {
            return;
        }
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(keyspace) else { return };
        let vnodes: Vec<_> = vnodes.iter().map(|vnode| vnode.0).collect();
        let name = &keyspace.def.name;
        self.cluster.log_repair_failure(
            peer,
            &format_args!("cannot pull vnodes {vnodes:?} of keyspace {name}: {error}"),
        );
    }
}

pub(super) fn unexpected_reply() -> PullError {
    PullError::Refused("unexpected reply".to_owned())
}

pub(super) fn reply_of(answer: Result<PeerBody, RpcError>) -> Result<RepairReply, PullError> {
    match answer {
        Ok(PeerBody::RepairReply(RepairReply::Refused(why))) => Err(PullError::Refused(why)),
        Ok(PeerBody::RepairReply(reply)) => Ok(reply),
        Ok(_) => Err(unexpected_reply()),
        Err(RpcError::Late) => Err(PullError::Timeout { page: 1, timeout_ms: PAGE_TIMEOUT_MS }),
        Err(RpcError::Down | RpcError::NotSent) => Err(PullError::PeerDown),
    }
}

fn options(keyspace: KeyspaceId, vnode: VnodeId, kind: PullKind) -> PullOptions {
    let (page_bytes, page_timeout_ms) = (PAGE_BYTES, PAGE_TIMEOUT_MS);
    PullOptions { keyspace, vnode, kind, page_bytes, page_timeout_ms }
}

/// The approximate size of rows.
pub(super) fn bytes_of(rows: &[PulledRow]) -> u64 {
    let value = |entry: &Entry| entry.value.as_ref().map_or(0, Bytes::len);
    let row = |PulledRow { key, row, .. }: &PulledRow| {
        key.len() + row.entries().iter().map(value).sum::<usize>()
    };
    rows.iter().map(row).sum::<usize>() as u64
}
