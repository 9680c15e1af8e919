//! What is written down while a world runs: the trace, and what the checks are told.

mod proposals;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::leadership::{Earlier, ProbeReply, Proposal, Standing};
use meridian_coordinator::message::{
    NamedWrite, ReplicaReply, ReplicaRequest, WriteDelta, Written,
};
use meridian_crdt::typed::Head;
use meridian_crdt::{Context, Delta, Dot, Entry, VnodeClock};
use meridian_types::{DcId, NodeId, RequestId, RowKey, WriteId};
use meridian_wire::replica::{BatchItem, PeerBody, PeerMessage, RingFrame};
use parking_lot::Mutex;

use self::proposals::LatestProposals;
use super::Traffic;
use crate::history::{Key, KeyRow, Observation, What, WriteName};
use crate::sim::{Agenda, Line, Micros, Owner, StreamId, Tap, Trace};

/// Writes on the wire whose acknowledgements are told. An acknowledgement comes within a few
/// seconds of its write, so this many are those of the last ten thousand a second.
const MAX_PENDING: usize = 65_536;

/// Shared by the world, its clients and the links.
pub(crate) struct Record {
    agenda: Arc<Agenda>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    trace: Trace,
    /// Once somebody wants to know.
    traffic: Option<Traffic>,
    told: Vec<Observation>,
    sent: BTreeMap<(NodeId, NodeId), u64>,
    /// Dots that were told.
    minted: BTreeSet<(Key, Dot, bool)>,
    /// Deltas that were proposed. They count as minted once a replica is seen to have applied them.
    proposed: BTreeMap<(Key, Dot), (Option<WriteName>, Delta)>,
    /// The dots that were proposed for each write.
    proposed_for: BTreeMap<WriteName, BTreeSet<(Key, Dot)>>,
    latest: LatestProposals,
    /// The replicas whose clocks have a proposed dot that may be void.
    possible_holders: BTreeMap<(Key, Dot), BTreeSet<NodeId>>,
    /// Deltas by who collects their acknowledgements, and under which call.
    pending: BTreeMap<(NodeId, u64), Copied>,
    /// The same, oldest first.
    oldest: VecDeque<(NodeId, u64)>,
    /// Writes of atomic batches that are under way, and the dots that they got.
    atomic: BTreeMap<WriteName, BTreeMap<(Key, Dot), Named>>,
    /// The write of each request. A probe that confirms it has no write ID, nor have some typed
    /// deltas of a node that has not met every other one yet.
    requests: BTreeMap<RequestId, WriteName>,
    /// The increments that clients have retried, by row.
    retried: BTreeMap<Key, BTreeSet<WriteName>>,
    /// The typed writes of which no delta has been seen yet, by row.
    unseen: BTreeMap<Key, BTreeSet<WriteName>>,
    /// The dots of each write to a plain key.
    plain_dots: BTreeMap<WriteName, BTreeSet<(Key, Dot)>>,
}

/// What was seen of a write of an atomic batch under one of its dots.
enum Named {
    /// It went to a replica, or was found in a store.
    Told,
    /// Somebody keeps it. Whether it is ever stored is not known.
    Kept(Delta),
}

/// A write on its way to a replica.
#[derive(Clone)]
struct Copied {
    /// Its deltas, without those of rows that the checks do not know.
    rows: Vec<(Key, Dot)>,
    hinted: bool,
    /// The sender has them by the first acknowledgement, also if an earlier leader minted them.
    is_decisive: bool,
}

impl Record {
    pub(crate) fn new(agenda: Arc<Agenda>, trace: Trace, dcs: BTreeMap<NodeId, DcId>) -> Arc<Self> {
        let latest = LatestProposals::new(dcs);
        let inner = Mutex::new(Inner { trace, latest, ..Inner::default() });
        Arc::new(Self { agenda, inner })
    }

    /// Writes a line of the trace.
    pub(crate) fn note(&self, owner: Owner, what: &'static str, detail: u64) {
        let line = Line { at: self.agenda.now(), owner, what, detail };
        self.inner.lock().trace.note(line);
    }

    /// Writes a line of the trace about some bytes.
    pub(crate) fn note_bytes(&self, owner: Owner, what: &'static str, bytes: &[u8]) {
        self.inner.lock().trace.note_message(self.agenda.now(), owner, what, bytes);
    }

    /// Tells the checks.
    pub(crate) fn tell(&self, what: What) {
        let at = self.agenda.now();
        self.inner.lock().told.push(Observation { at, what });
    }

    pub(crate) fn tell_sent(&self) {
        let sent = std::mem::take(&mut self.inner.lock().sent);
        self.tell(What::Sent(sent));
    }

    /// What was told since this was last asked.
    pub(crate) fn take_told(&self) -> Vec<Observation> {
        std::mem::take(&mut self.inner.lock().told)
    }

    /// What all links took since this was asked first.
    pub(crate) fn traffic(&self) -> Traffic {
        self.inner.lock().traffic.get_or_insert_default().clone()
    }

    pub(crate) fn with_trace<T>(&self, ask: impl FnOnce(&mut Trace) -> T) -> T {
        ask(&mut self.inner.lock().trace)
    }

    /// Notes the request that carries a write.
    pub(crate) fn begin_write(&self, request: RequestId, key: Key, write: WriteName) {
        let mut inner = self.inner.lock();
        inner.requests.insert(request, write);
        if key.row != KeyRow::Only {
            inner.unseen.entry(key).or_default().insert(write);
        }
    }

    pub(crate) fn note_retried(&self, key: Key, write: WriteName) {
        self.inner.lock().retried.entry(key).or_default().insert(write);
    }

    /// The writes to a row that may have a delta which was never on the wire.
    pub(crate) fn untraced(&self, key: Key) -> BTreeSet<WriteName> {
        let inner = self.inner.lock();
        [&inner.retried, &inner.unseen]
            .into_iter()
            .filter_map(|it| it.get(&key))
            .flatten()
            .copied()
            .collect()
    }

    /// Reports a delta that has reached another replica, unless it was seen on the wire.
    pub(crate) fn found_replicated(&self, key: Key, write: WriteName, delta: &Delta) {
        let (at, context) = (self.agenda.now(), Some(delta.context.clone()));
        self.inner.lock().mint(at, key, Some(write), &delta.entry, context);
    }

    /// An atomic batch with these writes is asked for.
    pub(crate) fn begin_atomic(&self, writes: impl Iterator<Item = WriteName>) {
        let mut inner = self.inner.lock();
        for write in writes {
            inner.atomic.entry(write).or_default();
        }
    }

    /// It was answered. A coordinator that is a replica stores the writes without a word on any link,
    /// also under dots that others reserved, so its store is looked at: where it stops then, others get
    /// the rows by pulls, and perhaps what replaced them.
    pub(crate) fn end_atomic(
        &self,
        writes: impl Iterator<Item = WriteName>,
        node: NodeId,
        has: impl Fn(Key, Dot) -> bool,
    ) {
        let at = self.agenda.now();
        let mut inner = self.inner.lock();
        for write in writes {
            let named = inner.atomic.remove(&write).unwrap_or_default();
            for ((key, dot), named) in named {
                if !has(key, dot) {
                    continue;
                }
                if let Named::Kept(Delta { entry, context }) = named {
                    inner.mint(at, key, Some(write), &entry, Some(context));
                }
                inner.told.push(Observation { at, what: What::ReplicaAcked { node, key, dot } });
            }
        }
    }

    /// Reports the dots of a repeated write that the answering node has stored. That node counts
    /// itself, also if a cut link kept its acknowledgement of the first attempt off the wire.
    pub(crate) fn end_repeat(
        &self,
        write: WriteName,
        node: NodeId,
        has: impl Fn(Key, Dot) -> bool,
    ) {
        self.inner.lock().saw_repeated(self.agenda.now(), write, node, has);
    }

    /// Tells of a dot that was found in a store, unless it is known.
    pub(crate) fn found(&self, key: Key, entry: &Entry) {
        let write = entry.value.as_deref().and_then(WriteName::of_value);
        let at = self.agenda.now();
        let mut inner = self.inner.lock();
        inner.committed(at, key, entry.dot);
        inner.mint(at, key, write, entry, None);
    }
}

impl Inner {
    fn mint(
        &mut self,
        at: Micros,
        key: Key,
        write: Option<WriteName>,
        entry: &Entry,
        context: Option<Context>,
    ) {
        if let (Some(write), Some(_), Some(unseen)) = (write, &context, self.unseen.get_mut(&key)) {
            unseen.remove(&write);
        }
        // A store may show a dot before it is on the wire, where its write and context are seen.
        if self.minted.insert((key, entry.dot, context.is_some())) {
            let (dot, stamp) = (entry.dot, entry.stamp);
            if let Some(dots) = write.and_then(|write| self.atomic.get_mut(&write)) {
                dots.insert((key, dot), Named::Told);
            }
            if let Some(write) = write.filter(|_| key.row == KeyRow::Only) {
                self.plain_dots.entry(write).or_default().insert((key, dot));
            }
            if let Some(value) = entry.describes_fold() {
                self.told.push(Observation { at, what: What::Folded { key, dots: [dot, value] } });
            }
            let cleared = if key.row == KeyRow::Head { cleared(entry) } else { Context::default() };
            let what = What::Minted { write, key, dot, stamp, context, cleared };
            self.told.push(Observation { at, what });
            for node in self.possible_holders.remove(&(key, dot)).unwrap_or_default() {
                self.told.push(Observation { at, what: What::ReplicaAcked { node, key, dot } });
            }
        }
    }

    fn saw_repeated(
        &mut self,
        at: Micros,
        write: WriteName,
        node: NodeId,
        has: impl Fn(Key, Dot) -> bool,
    ) {
        for &(key, dot) in self.plain_dots.get(&write).into_iter().flatten() {
            if dot.actor.node != node && has(key, dot) {
                self.told.push(Observation { at, what: What::ReplicaAcked { node, key, dot } });
            }
        }
    }

    fn is_committed(&self, key: Key, dot: Dot) -> bool {
        self.minted.contains(&(key, dot, true))
    }

    /// Notes a proposed dot in a replica's clock. That is an acknowledgement once it is committed.
    fn saw_in_clock(&mut self, at: Micros, node: NodeId, key: Key, dot: Dot) {
        if self.is_committed(key, dot) {
            self.told.push(Observation { at, what: What::ReplicaAcked { node, key, dot } });
        } else {
            self.possible_holders.entry((key, dot)).or_default().insert(node);
        }
    }

    /// Notes a delta, or a group that ends with it.
    fn saw_write(
        &mut self,
        at: Micros,
        (call, request): (u64, Option<RequestId>),
        earlier: &[(Bytes, Delta)],
        write: &WriteDelta,
    ) {
        let requested = request.and_then(|request| self.requests.get(&request).copied());
        let WriteDelta { row, delta, write_id, reply_to, hinted, .. } = write;
        let mut rows = Vec::new();
        for (name, delta) in
            earlier.iter().map(|(name, delta)| (name, delta)).chain([(&row.key, delta)])
        {
            let Some(key) = Key::parse(row.table, name) else { continue };
            rows.push((key, delta.entry.dot));
            let name = name_of(*write_id, delta.entry.value.as_deref());
            let name = match key.row {
                KeyRow::Only => name,
                _ => name.or(requested).map(WriteName::whole),
            };
            let context = Some(delta.context.clone());
            self.mint(at, key, name, &delta.entry, context);
        }
        self.await_ack((*reply_to, call), Copied { rows, is_decisive: false, hinted: *hinted });
    }

    /// Notes a delta that counts as minted only once a replica has stored it.
    fn saw_proposed(
        &mut self,
        row: &RowKey,
        delta: &Delta,
        id: Option<WriteId>,
    ) -> Option<(Key, Dot)> {
        let key = Key::parse(row.table, &row.key)?;
        let name = name_of(id, delta.entry.value.as_deref());
        let name = if key.row == KeyRow::Only { name } else { name.map(WriteName::whole) };
        if let Some(name) = name {
            self.proposed_for.entry(name).or_default().insert((key, delta.entry.dot));
        }
        self.proposed.insert((key, delta.entry.dot), (name, delta.clone()));
        Some((key, delta.entry.dot))
    }

    fn saw_offer(&mut self, at: Micros, call: (NodeId, u64), offer: &WriteDelta) {
        let rows = Vec::from_iter(self.saw_proposed(&offer.row, &offer.delta, offer.write_id));
        let offered = rows.iter().map(|&(key, dot)| What::Offered { key, dot });
        self.told.extend(offered.map(|what| Observation { at, what }));
        self.await_ack(call, Copied { rows, is_decisive: false, hinted: false });
    }

    fn saw_proposal(&mut self, at: Micros, call: (NodeId, u64), proposal: &Proposal) {
        let mut rows = Vec::new();
        for group in proposal.vote.pending.iter().flat_map(|groups| groups.iter()) {
            for (row, delta) in &group.writes {
                rows.extend(self.saw_proposed(row, delta, group.write_id));
            }
        }
        let proposed = rows.iter().map(|&(key, dot)| What::Proposed { key, dot });
        self.told.extend(proposed.map(|what| Observation { at, what }));
        for (key, dot) in self.latest.advance(proposal, &rows) {
            if !self.is_committed(key, dot) {
                self.committed(at, key, dot);
                self.saw_in_clock(at, call.0, key, dot);
            }
        }
        if proposal.standing == Standing::Committed {
            rows.iter().for_each(|(key, dot)| self.committed(at, *key, *dot));
        }
        let is_decisive = proposal.standing == Standing::Decisive;
        self.await_ack(call, Copied { rows, is_decisive, hinted: false });
    }

    /// Notes what a replica reports about the earlier attempts of a retried write.
    fn saw_probed(&mut self, at: Micros, stream: StreamId, call: u64, reply: &ProbeReply) {
        let Some(asked) = self.pending.get(&(stream.to, call)).cloned() else { return };
        let earlier = reply.promise.as_ref().and_then(|promise| promise.earlier.as_ref());
        for (key, dot) in asked.rows.into_iter().filter(|it| reply.clock.contains(it.1)) {
            // After a later proposal, the dot may be void and the receipt that of another attempt.
            if matches!(earlier, Some(Earlier::Replied(_))) && self.latest.contains(key, dot) {
                self.committed(at, key, dot);
            }
            if asked.is_decisive {
                self.saw_in_clock(at, stream.to, key, dot);
            }
            self.saw_in_clock(at, stream.from, key, dot);
        }
    }

    fn committed(&mut self, at: Micros, key: Key, dot: Dot) {
        if let Some((name, Delta { entry, context })) = self.proposed.remove(&(key, dot)) {
            self.mint(at, key, name, &entry, Some(context));
        }
    }

    fn await_ack(&mut self, call: (NodeId, u64), copied: Copied) {
        if self.pending.insert(call, copied).is_none() {
            self.oldest.push_back(call);
        }
        if self.oldest.len() > MAX_PENDING
            && let Some(oldest) = self.oldest.pop_front()
        {
            self.pending.remove(&oldest);
        }
    }

    fn saw_kept(&mut self, write: NamedWrite) {
        let NamedWrite { row, delta, write_id } = write;
        let name = name_of(write_id, delta.entry.value.as_deref());
        let under_way = name.and_then(|name| self.atomic.get_mut(&name));
        if let Some((dots, key)) = under_way.zip(Key::parse(row.table, &row.key)) {
            dots.entry((key, delta.entry.dot)).or_insert(Named::Kept(delta));
        }
    }

    fn saw(&mut self, at: Micros, stream: StreamId, message: PeerMessage) {
        match message.body {
            PeerBody::Request(ReplicaRequest::KeepBatch(batch)) => {
                batch.writes.into_iter().for_each(|write| self.saw_kept(write));
            }
            PeerBody::Request(ReplicaRequest::Write(write)) => {
                self.saw_write(at, (message.call, message.trace), &[], &write);
            }
            PeerBody::Request(ReplicaRequest::WriteGroup(group)) => {
                self.saw_write(at, (message.call, message.trace), &group.earlier, &group.last);
            }
            PeerBody::Request(ReplicaRequest::Offer(offer)) => {
                self.saw_offer(at, (stream.from, message.call), &offer.0);
            }
            PeerBody::Request(ReplicaRequest::Propose(proposal)) => {
                self.saw_proposal(at, (stream.from, message.call), &proposal);
            }
            // A new leader finds and confirms an earlier attempt with probes.
            PeerBody::Request(ReplicaRequest::Probe(probe)) => {
                let write = message.trace.and_then(|request| self.requests.get(&request));
                let dots = write.and_then(|write| self.proposed_for.get(write));
                if let Some(dots) = dots {
                    let needs = probe.needs.as_ref();
                    let rows = dots
                        .iter()
                        .copied()
                        .filter(|it| needs.is_none_or(|needs| needs.contains(it.1)))
                        .collect();
                    let copied = Copied { rows, is_decisive: needs.is_some(), hinted: false };
                    self.await_ack((stream.from, message.call), copied);
                }
            }
            PeerBody::Reply(ReplicaReply::Probed(reply)) => {
                self.saw_probed(at, stream, message.call, &reply);
            }
            PeerBody::Reply(ReplicaReply::Written(Written { known, .. })) => {
                let (holder, target) = (stream.to, stream.from);
                let copied = self.pending.get(&(holder, message.call)).cloned();
                let Some(Copied { rows, hinted, is_decisive }) = copied else { return };
                rows.iter().for_each(|(key, dot)| self.committed(at, *key, *dot));
                let mut tell = |what| self.told.push(Observation { at, what });
                for (key, dot) in rows {
                    tell(What::ReplicaAcked { node: target, key, dot });
                    if is_decisive && dot.actor.node != holder {
                        tell(What::ReplicaAcked { node: holder, key, dot });
                    }
                }
                if hinted {
                    tell(What::HintTaken { holder, target, known });
                }
            }
            _ => {}
        }
    }
}

/// What a write to the first row of a typed key has deleted of all others.
fn cleared(entry: &Entry) -> Context {
    VnodeClock::from(Head::from_entry(entry).unwrap_or_default().cleared).to_context()
}

/// The write that an id or a value names.
fn name_of(id: Option<WriteId>, value: Option<&[u8]>) -> Option<WriteName> {
    id.and_then(WriteName::of_id).or_else(|| WriteName::of_value(value?))
}

impl Tap for Record {
    fn sent(&self, owner: Owner, stream: StreamId, message: &Bytes) {
        let at = self.agenda.now();
        let mut inner = self.inner.lock();
        inner.trace.note_message(at, owner, "sent", message);
        *inner.sent.entry((stream.from, stream.to)).or_default() += message.len() as u64;
        let RingFrame::Message { ref message, .. } = RingFrame::decode(message.clone()) else {
            return;
        };
        // The receiver reports what cannot be read.
        _ = BatchItem::each(message, |item| {
            if (inner.traffic.is_some() || PeerMessage::may_serve_a_request(item.bytes()))
                && let Ok(message) = item.decode()
            {
                if let Some(traffic) = &mut inner.traffic {
                    traffic.count(&message.body, item.bytes().len());
                }
                inner.saw(at, stream, message);
            }
        });
    }
}
