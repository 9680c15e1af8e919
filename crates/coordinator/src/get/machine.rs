//! The get machine. States in the order in which a read meets them.

use std::sync::Arc;

use meridian_crdt::{Context, Liveness, Row, RowVersion, VnodeClock};
use meridian_types::{ConsistencyLevel, Epoch, Millis, Mutation, NodeId, broken};
use smallvec::SmallVec;

use super::complete::Completion;
use super::dispute::{Inquiry, disputes, settle, unproven_holders};
use super::read_repair::Repair;
use super::reconcile::{reader_context, reconcile};
use super::{GetAction, GetActions, GetDone, GetEvent, GetOptions};
use crate::failure::{Cause, Failure, Refusals};
use crate::message::{ReadKind, Refusal};
use crate::plan::ReadPlan;
use crate::read_set::{Asks, ReadSet};
use crate::tally::Verdict;

/// Why a read fails when it can neither keep nor drop a disputed value.
const UNDECIDED: &str = "it holds a value that another replica lacks, and is too far behind to \
    tell a loss from a delete; retry when it has caught up";

/// Runs one read. See the crate's documentation for the states.
///
/// INVARIANT: one reply; one repair at most for a replica; above ONE, what was answered is held by
/// as many replicas as the level names (monotonic quorum reads). In a session one of the versions
/// that make the answer, or all together, have everything that the session has seen.
#[derive(Clone, Debug)]
pub struct GetMachine {
    level: ConsistencyLevel,
    options: GetOptions,
    hedge_at: Option<Millis>,
    readers: ReadSet,
    versions: SmallVec<(NodeId, RowVersion), 1>,
    digests: SmallVec<(NodeId, u128), 2>,
    refusals: Refusals,
    /// What the reader's session has seen of the vnode: the answer must cover it.
    seen: Option<Arc<Context>>,
    /// Tells which of the row's entries a replica may have collected.
    liveness: Liveness,
    /// The extra reads that a dispute needs while joining.
    inquiry: Option<Box<Inquiry>>,
    suspects_loss: bool,
    /// The digest that replicas send.
    digest: fn(&Row) -> u128,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// The nearest replica's row and the others' digests are under way.
    Matching,
    /// They differ: the others' rows are under way.
    Joining,
    /// The rows are joined; the stale replicas are being told.
    Repairing(Box<Repair>),
    /// The outlines are joined; the replicas are being sent what they lack.
    Completing(Box<Completion>),
    /// Answered from one replica; others that were asked may show that somebody is stale.
    Lingering,
    Done,
}

impl GetMachine {
    /// Starts a read: asks the plan's contacts.
    pub fn start(plan: &ReadPlan, options: GetOptions, out: &mut GetActions) -> Self {
        Self::start_in_session(plan, options, None, out)
    }

    /// As [`Self::start`], for a session that has seen `seen` of the vnode.
    pub fn start_in_session(
        plan: &ReadPlan,
        options: GetOptions,
        seen: Option<Arc<Context>>,
        out: &mut GetActions,
    ) -> Self {
        let mut asks = Asks::new();
        let readers = ReadSet::start(plan, &mut asks);
        push_reads(&asks, seen.is_some(), out);
        Self {
            level: plan.level,
            options,
            hedge_at: options.hedge_at,
            readers,
            versions: SmallVec::new(),
            digests: SmallVec::new(),
            refusals: Refusals::default(),
            seen,
            liveness: Liveness::of(options.policy, b"", Millis(u64::MAX)),
            inquiry: None,
            suspects_loss: false,
            digest: Row::digest,
            state: State::Matching,
        }
    }

    /// Names the row and the wall-clock time of the read. Without them, a replica that lacks a
    /// value with an expiry is taken to have collected it.
    pub fn set_row(&mut self, name: &[u8], wall: Millis) {
        self.liveness = Liveness::of(self.options.policy, name, wall);
    }

    /// Says that the replicas are asked for outlines. Call it before the first step.
    pub fn expect_outlines(&mut self) {
        self.digest = Row::set_digest;
    }

    /// What the first version that has arrived covers.
    #[must_use]
    pub fn first_coverage(&self) -> Option<Context> {
        self.versions.first().map(|(_, first)| first.row.full_context(&first.clock))
    }

    /// Whether the replicas differed in a way that no write explains. The row should then be
    /// verified, because read repair leaves such a difference as it is.
    #[must_use]
    pub fn suspects_loss(&self) -> bool {
        self.suspects_loss
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: GetEvent, now: Millis, out: &mut GetActions) {
        if self.is_done() {
            return;
        }
        match event {
            GetEvent::DataArrived { from, version } => self.data_arrived(from, version, out),
            GetEvent::DigestArrived { from, digest } => self.digest_arrived(from, digest, out),
            GetEvent::ReadRefused { from, refusal: Refusal::Behind } => self.is_behind(from, out),
            GetEvent::ReadRefused { from, refusal } => {
                self.end_reread(from);
                self.refusals.note(from, refusal);
                let news = self.readers.failed(from);
                self.read_failed(from, news, out);
            }
            GetEvent::Repaired { from } => match &mut self.state {
                State::Repairing(repair) => repair.joined_by(from, &mut self.readers),
                State::Completing(completion) => completion.ended(from, true, &self.readers),
                _ => {}
            },
            GetEvent::RepairRefused { from, refusal } => {
                self.refusals.note(from, refusal);
                self.repair_failed(from, out);
            }
            GetEvent::NodeDown { node } | GetEvent::SendRefused { to: node } => {
                let news = self.readers.lost(node);
                self.read_failed(node, news, out);
                self.repair_failed(node, out);
            }
            GetEvent::TimePassed => {}
        }
        self.hedge(now, out);
        self.advance(now, out);
        self.give_up(now, out);
    }

    /// When [`GetEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        match self.state {
            State::Done => None,
            State::Lingering => Some(self.options.deadline),
            State::Completing(ref completion) => Some(completion.until.min(self.options.deadline)),
            State::Matching | State::Joining | State::Repairing(_) => {
                let inquiry = self.inquiry.as_ref().and_then(|inquiry| inquiry.next_wakeup());
                [Some(self.options.deadline), self.hedge_at, inquiry].into_iter().flatten().min()
            }
        }
    }

    /// What a request to a replica carries: the layout that the read was planned with there.
    #[must_use]
    pub fn epoch_for(&self, replica: NodeId) -> Epoch {
        self.readers.epoch_for(replica)
    }

    /// Whether the machine is at its end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Whether the next step asks one more replica, unless it is the last.
    #[must_use]
    pub fn hedge_is_due(&self, now: Millis) -> bool {
        self.hedge_at.is_some_and(|at| now >= at)
    }

    /// The replicas that were asked and have not answered.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.readers.awaited()
    }

    /// Postpones the hedge, because the budget is spent.
    pub fn postpone_hedge(&mut self, until: Option<Millis>) {
        self.hedge_at = until;
    }

    /// Whether one replica's answer is enough, so that nobody waits for repairs.
    fn is_of_one(&self) -> bool {
        matches!(self.level, ConsistencyLevel::One | ConsistencyLevel::LocalOne)
    }

    /// Returns whether the inquiry was rereading this replica.
    fn end_reread(&mut self, from: NodeId) -> bool {
        self.inquiry.as_mut().is_some_and(|inquiry| inquiry.end_reread(from))
    }

    fn data_arrived(&mut self, from: NodeId, version: RowVersion, out: &mut GetActions) {
        if self.end_reread(from) {
            self.versions.retain(|(node, _)| *node != from);
        } else if !self.readers.answered(from, ReadKind::Data) {
            return;
        }
        if let State::Repairing(repair) = &mut self.state {
            repair.late_answer(from, (self.digest)(&version.row), &self.readers, out);
        } else {
            self.versions.push((from, version));
        }
    }

    fn digest_arrived(&mut self, from: NodeId, digest: u128, out: &mut GetActions) {
        if !self.readers.answered(from, ReadKind::Digest) {
            return;
        }
        match &mut self.state {
            State::Matching => self.digests.push((from, digest)),
            State::Joining => {
                let mut asks = Asks::new();
                self.readers.ask_for_data(&mut asks);
                push_reads(&asks, false, out);
            }
            State::Repairing(repair) => repair.late_answer(from, digest, &self.readers, out),
            // At ONE nobody is asked for digests.
            State::Completing(_) | State::Lingering | State::Done => {}
        }
    }

    /// A replica lacks what the session has seen. At ONE another one is asked. Above, it still counts
    /// for the level: all rows are asked for, and together they cover what was seen.
    fn is_behind(&mut self, from: NodeId, out: &mut GetActions) {
        let is_joined = matches!(self.state, State::Completing(_));
        if is_joined || self.readers.asked_for(from) != Some(ReadKind::Data) {
            return;
        }
        if let State::Repairing(repair) = &mut self.state {
            if self.readers.answered(from, ReadKind::Data) {
                repair.is_behind(from, out);
            }
            return;
        }
        let again = self.refusals.note_behind(from);
        if self.is_of_one() || again {
            let news = self.readers.failed(from);
            return self.read_failed(from, news, out);
        }
        self.state = State::Joining;
        let mut asks = Asks::inline([(from, ReadKind::Data)]);
        self.readers.ask_for_data(&mut asks);
        push_reads(&asks, false, out);
    }

    /// Whether the versions together have what the session has seen.
    fn is_covered(&self) -> bool {
        let Some(seen) = &self.seen else { return true };
        let clocks = || self.versions.iter().map(|(_, version)| &version.clock);
        clocks().any(|clock| clock.has_all(seen)) || {
            let mut all = VnodeClock::default();
            clocks().for_each(|clock| all.join(clock));
            all.has_all(seen)
        }
    }

    fn read_failed(&mut self, node: NodeId, news: bool, out: &mut GetActions) {
        if !news {
            return;
        }
        match &mut self.state {
            State::Matching | State::Joining => {
                let mut asks = Asks::new();
                self.readers.top_up(&mut asks);
                push_reads(&asks, self.asks_covering(), out);
            }
            State::Repairing(repair) => {
                repair.will_not_answer(node, &mut self.readers, out);
            }
            State::Completing(_) | State::Lingering | State::Done => {}
        }
    }

    fn hedge(&mut self, now: Millis, out: &mut GetActions) {
        if self.hedge_at.is_none_or(|at| now < at) {
            return;
        }
        self.hedge_at = None;
        match &mut self.state {
            State::Matching | State::Joining => {
                let mut asks = Asks::new();
                self.readers.hedge(&mut asks);
                push_reads(&asks, self.asks_covering(), out);
            }
            State::Repairing(repair) => repair.hedge(&mut self.readers, out),
            State::Completing(_) | State::Lingering | State::Done => {}
        }
    }

    /// Goes on to the next state as far as the answers allow.
    fn advance(&mut self, now: Millis, out: &mut GetActions) {
        if matches!(self.state, State::Matching) {
            self.match_answers(out);
        }
        if matches!(self.state, State::Joining) {
            self.join_answers(now, out);
        }
        match &self.state {
            State::Repairing(repair) => match repair.holders().verdict() {
                Verdict::Met => self.reply_joined(out),
                _ if broken(Mutation::ReplyBeforeRepair) => self.reply_joined(out),
                Verdict::Unreachable => self.fail(out),
                Verdict::Pending => {}
            },
            State::Completing(completion) => {
                if let Some(is_met) = completion.is_met(now) {
                    self.reply_completed(is_met, out);
                }
            }
            State::Lingering if !self.readers.is_waiting() => self.repair_afterwards(out),
            _ => {}
        }
    }

    fn match_answers(&mut self, out: &mut GetActions) {
        match self.readers.tally.verdict() {
            Verdict::Pending => return,
            Verdict::Unreachable => return self.fail(out),
            Verdict::Met => {}
        }
        // Without data there is no row yet: whoever was asked for it has not answered.
        let [(_, first), others @ ..] = self.versions.as_slice() else { return };
        if !agree(self.digest, first, others, &self.digests) {
            let mut asks = Asks::new();
            self.readers.ask_for_data(&mut asks);
            push_reads(&asks, false, out);
            self.state = State::Joining;
            return;
        }
        let linger = self.is_of_one() && self.readers.is_waiting();
        let done = self.agreed(linger);
        out.push(GetAction::Reply(Ok(done)));
        if linger {
            self.state = State::Lingering;
        } else {
            self.end(out);
        }
    }

    /// The answer where all agree: the first row. It is kept if others may still show it stale.
    fn agreed(&mut self, keep: bool) -> GetDone {
        let reader = self
            .options
            .with_context
            .then(|| reader_context(self.versions.iter().map(|(_, version)| version)));
        let row = match self.versions.first_mut() {
            Some((_, version)) if keep => version.row.clone(),
            Some((_, version)) => std::mem::take(&mut version.row),
            None => Row::default(),
        };
        GetDone { row, reader, policy: self.options.policy, differed: false, needs_rows: false }
    }

    fn join_answers(&mut self, now: Millis, out: &mut GetActions) {
        match self.readers.tally.verdict() {
            Verdict::Pending => return,
            Verdict::Unreachable => return self.fail(out),
            Verdict::Met if !self.is_covered() => return self.ask_further(out),
            Verdict::Met => {}
        }
        if self.outline().is_some() {
            match Completion::start(&self.versions, &self.readers, now, out) {
                Some(completion) => self.state = State::Completing(Box::new(completion)),
                None => self.reply_completed(false, out),
            }
            return;
        }
        if !self.settle_disputes(now, out) {
            return;
        }
        let versions = self.versions.iter().map(|(_, version)| version);
        let joined = reconcile(self.options.policy, versions.clone());
        let reader = self.options.with_context.then(|| reader_context(versions));
        let digest = (self.digest)(&joined.row);
        let repair =
            Repair::start((joined, digest), reader, &self.versions, &mut self.readers, out);
        self.state = State::Repairing(Box::new(repair));
    }

    fn outline(&self) -> Option<&Row> {
        self.versions.iter().map(|(_, version)| &version.row).find(|row| row.summary().is_some())
    }

    fn reply_completed(&mut self, is_met: bool, out: &mut GetActions) {
        let (row, reader) = match std::mem::replace(&mut self.state, State::Done) {
            State::Completing(it) if is_met => {
                (it.row, self.options.with_context.then_some(it.reader))
            }
            _ => (self.outline().cloned().unwrap_or_default(), None),
        };
        let policy = self.options.policy;
        let done = GetDone { row, reader, policy, differed: true, needs_rows: !is_met };
        out.push(GetAction::Reply(Ok(done)));
        self.end(out);
    }

    /// Keeps a replica's loss from being joined as a delete. Returns whether the versions are ready
    /// to be joined.
    fn settle_disputes(&mut self, now: Millis, out: &mut GetActions) -> bool {
        let disputes = disputes(&self.liveness, &self.versions);
        self.suspects_loss = !disputes.is_empty();
        if self.suspects_loss {
            let (mut asks, deadline) = (Asks::new(), self.options.deadline);
            let start = || Box::new(Inquiry::start(&mut self.readers, now, deadline, &mut asks));
            let inquiry = self.inquiry.get_or_insert_with(start);
            let holders = unproven_holders(&disputes, &self.versions);
            let is_decided = inquiry.advance(holders, &self.readers, now, &mut asks);
            push_reads(&asks, false, out);
            if !is_decided {
                return false;
            }
            settle(&disputes, &mut self.versions);
        }
        self.inquiry = None;
        true
    }

    /// As many answered as the level names, and together they lack what the session has seen.
    fn ask_further(&mut self, out: &mut GetActions) {
        let mut asks = Asks::new();
        if !self.readers.is_waiting() && !self.readers.ask_another(&mut asks) {
            return self.fail(out);
        }
        push_reads(&asks, false, out);
    }

    /// While one row and digests are enough, whoever sends the row has what the session has seen.
    fn asks_covering(&self) -> bool {
        self.seen.is_some() && matches!(self.state, State::Matching)
    }

    fn repair_failed(&mut self, node: NodeId, out: &mut GetActions) {
        match &mut self.state {
            State::Repairing(repair) => repair.failed(node, &mut self.readers, out),
            State::Completing(completion) => completion.ended(node, false, &self.readers),
            _ => {}
        }
    }

    fn reply_joined(&mut self, out: &mut GetActions) {
        if let State::Repairing(repair) = std::mem::replace(&mut self.state, State::Done) {
            out.push(GetAction::Reply(Ok(repair.into_done(self.options.policy))));
        }
        self.end(out);
    }

    /// At ONE the client has its answer; if another replica answered too, both get the join.
    fn repair_afterwards(&mut self, out: &mut GetActions) {
        if self.outline().is_some() {
            let now = self.options.deadline;
            Completion::start(&self.versions, &self.readers, now, out);
            return self.end(out);
        }
        self.suspects_loss = !disputes(&self.liveness, &self.versions).is_empty();
        if self.versions.len() > 1 && !self.suspects_loss {
            let joined =
                reconcile(self.options.policy, self.versions.iter().map(|(_, version)| version));
            for (node, version) in &self.versions {
                if version.row.entries() != joined.row.entries() {
                    out.push(joined.repair_of(*node));
                }
            }
        }
        self.end(out);
    }

    fn give_up(&mut self, now: Millis, out: &mut GetActions) {
        if now < self.options.deadline {
            return;
        }
        match self.state {
            State::Done => {}
            State::Lingering => self.repair_afterwards(out),
            State::Completing(_) => self.reply_completed(false, out),
            State::Matching | State::Joining | State::Repairing(_) => self.fail(out),
        }
    }

    fn fail(&mut self, out: &mut GetActions) {
        let cause = match self.inquiry.as_ref().and_then(|inquiry| inquiry.unproven()) {
            Some(node) => Cause::Refused { node, refusal: Refusal::Storage(UNDECIDED.to_owned()) },
            None => self.refusals.take_cause(),
        };
        let tally = match &self.state {
            State::Repairing(repair) => repair.holders().clone(),
            _ => self.readers.tally.clone(),
        };
        out.push(GetAction::Reply(Err(Failure { level: self.level, write: false, cause, tally })));
        self.end(out);
    }

    fn end(&mut self, out: &mut GetActions) {
        self.state = State::Done;
        out.push(GetAction::Done);
    }
}

/// Whether all answers are of one row. A single answer costs no digest.
fn agree(
    digest_of: fn(&Row) -> u128,
    first: &RowVersion,
    others: &[(NodeId, RowVersion)],
    digests: &[(NodeId, u128)],
) -> bool {
    if others.is_empty() && digests.is_empty() {
        return true;
    }
    let digest = digest_of(&first.row);
    others.iter().all(|(_, version)| digest_of(&version.row) == digest)
        && digests.iter().all(|(_, other)| *other == digest)
}

/// `covering` is for those that send a row: a digest that is equal to a row's says as much.
fn push_reads(asks: &Asks, covering: bool, out: &mut GetActions) {
    out.extend(asks.iter().map(|&(from, kind)| {
        let covering = covering && kind == ReadKind::Data;
        GetAction::Read { from, kind, covering }
    }));
}
