//! One vnode's acceptor, tied to the store: votes are written to the WAL, and committed groups to
//! the rows.

use bytes::Bytes;
use meridian_coordinator::dedup::HomeVotes;
use meridian_coordinator::leadership::{
    DotRange, Earlier, Ledger, PendingGroup, Probe, Promise, Term, VnodeAcceptor, VnodeVote,
};
use meridian_coordinator::message::Refusal;
use meridian_crdt::VnodeClock;
use meridian_store::{Commit, StoreError};
use meridian_types::{ConflictPolicy, DcId, Epoch, Millis, RowKey, TableId, WriteId};
use meridian_wire::replica::{encode_reply, encode_vote_record};

use super::{Place, Votes};
use crate::replica::evaluate::{Release, earlier_reply, saved_reply};

/// How long a deposed leader lets its rival work, in milliseconds. It doubles while they compete.
const YIELD_MS: std::ops::Range<u64> = 4..256;

/// Two replicas no longer compete if neither has deposed the other for this long.
const RIVALRY_MS: u64 = 1_000;

pub(super) struct State {
    acceptor: VnodeAcceptor,
    /// This replica's latest term, and the last one in which it has adopted a majority's votes.
    candidacy: Option<Term>,
    elected: Option<Term>,
    yields_until: Millis,
    yield_ms: u64,
    /// The dots that this replica has proposed and that are not known to be applied or void.
    proposed: Vec<DotRange>,
    /// Before this time, the replica may have missed or forgotten votes that count as its own.
    remembers_since: Millis,
    /// Ends when a hold does.
    release: Option<Release>,
}

impl State {
    pub(super) fn new(promised: Term, started: Millis) -> Self {
        Self {
            acceptor: VnodeAcceptor { promised, vote: VnodeVote::default() },
            candidacy: None,
            elected: None,
            yields_until: Millis(0),
            yield_ms: 0,
            proposed: Vec::new(),
            remembers_since: started,
            release: None,
        }
    }
}

/// A vnode whose voting state is locked.
pub(crate) struct Voter<'a> {
    votes: &'a Votes,
    place: Place,
    state: &'a mut State,
}

impl<'a> Voter<'a> {
    pub(super) const fn new(votes: &'a Votes, place: Place, state: &'a mut State) -> Self {
        Self { votes, place, state }
    }

    pub(crate) const fn acceptor(&self) -> &VnodeAcceptor {
        &self.state.acceptor
    }

    pub(crate) const fn ledger(&self) -> &Ledger {
        &self.state.acceptor.vote.state
    }

    /// Whether there is neither an undecided proposal nor a hold.
    pub(crate) const fn is_settled(&self) -> bool {
        self.acceptor().vote.pending.is_none()
            && self.ledger().holds.is_empty()
            && self.state.proposed.is_empty()
    }

    pub(super) fn open_dots(&self) -> impl Iterator<Item = DotRange> {
        let pending = groups_of(&self.acceptor().vote).iter().map(|it| DotRange::of(&it.writes));
        pending.chain(self.ledger().holds.iter().map(|hold| hold.dots)).flatten()
    }

    /// The term in which this replica may propose.
    pub(crate) fn leads(&self) -> Option<Term> {
        self.state.elected.filter(|term| *term == self.acceptor().promised)
    }

    /// The time before which this replica must not start a new term.
    pub(crate) const fn yields_until(&self) -> Millis {
        self.state.yields_until
    }

    /// This replica's term, which is new if another has been promised since its last.
    pub(crate) fn campaign(&mut self) -> Result<Term, Refusal> {
        if self.state.candidacy != Some(self.acceptor().promised) {
            let term = self.acceptor().next_term(self.votes.env.id(), self.votes.env.wall().0);
            self.promise(term)?;
            self.state.candidacy = Some(term);
        }
        Ok(self.acceptor().promised)
    }

    pub(crate) fn promise(&mut self, term: Term) -> Result<(), Refusal> {
        if term == self.acceptor().promised {
            return Ok(());
        }
        let mut next = self.acceptor().clone();
        next.promise(term).map_err(Refusal::LaterTerm)?;
        self.replace(next, None).map(drop).map_err(|error| self.refusal(&error))
    }

    /// What the leader of the promised term must know about the vnode and a command.
    pub(crate) fn report(&self, command: Option<(TableId, &[u8], WriteId)>) -> Promise {
        let (VnodeAcceptor { promised, vote }, env) = (self.acceptor(), &self.votes.env);
        let (mut earlier, mut memory_ms) = (None, env.now().since(self.state.remembers_since));
        let mut may_lack_receipt = false;
        if let Some(command @ (_, key, id)) = command {
            let (known, forgotten) = self.votes.store.recall_command(command, env.wall());
            memory_ms = memory_ms.min(env.wall().since(forgotten));
            may_lack_receipt = !self.votes.replica.can_deny(self.place, id, env.wall());
            let applied =
                known.map(|it| earlier_reply(&it).map_or(Earlier::Unanswered, Earlier::Replied));
            let pending =
                groups_of(vote).iter().find(|it| it.write_id == Some(id) && it.key == key);
            earlier =
                applied.or_else(|| Some(Earlier::Pending(DotRange::of(&pending?.writes)?.first)));
        }
        let vote = (vote.ballot.term != *promised).then(|| vote.clone());
        Promise { vote, earlier, memory_ms, may_lack_receipt, home: None }
    }

    /// The answer to a probe that asks only about a command, and may propose its home.
    pub(crate) fn report_command(&self, probe: &Probe) -> Option<Promise> {
        let (table, key, id) = probe.command.clone()?;
        let promise = self.report(Some((table, &key, id)));
        let (store, name, now) =
            (&self.votes.store, HomeVotes::receipt_id(id), self.votes.env.wall());
        let vote = |proposed: DcId| {
            if let Some(kept) = store.recall_command((table, &key, name), now).0 {
                let kept = kept.reply()?.value.downcast_ref::<Bytes>()?;
                return Some(DcId(u16::from_be_bytes(kept[..].try_into().ok()?)));
            }
            // It may have lost a vote for another home.
            self.votes.replica.can_deny(self.place, id, now).then_some(())?;
            let row = RowKey { keyspace: probe.keyspace, table, vnode: probe.vnode, key };
            store.store_receipt((&row, name), (None, &proposed.0.to_be_bytes()), now).ok()?;
            Some(proposed)
        };
        Some(Promise { vote: None, home: probe.home.and_then(vote), ..promise })
    }

    /// Takes office with the votes of a majority, whose writes this replica has.
    pub(crate) fn elect<'v>(
        &mut self,
        term: Term,
        votes: impl Iterator<Item = &'v VnodeVote>,
    ) -> Result<(), Refusal> {
        let mut next = self.acceptor().clone();
        next.promise(term).map_err(Refusal::LaterTerm)?;
        if self.leads().is_none() {
            votes.for_each(|vote| next.adopt(vote));
            self.replace(next, None).map_err(|error| self.refusal(&error))?;
            self.state.elected = Some(term);
        }
        Ok(())
    }

    /// Notes dots that the store holds for this replica's next proposal.
    pub(crate) fn proposes(&mut self, dots: DotRange) {
        self.state.proposed.push(dots);
    }

    /// Votes for a proposal whose basis this replica has.
    pub(crate) fn vote(&mut self, vote: &VnodeVote, epoch: Epoch) -> Result<Commit, Refusal> {
        let mut next = self.acceptor().clone();
        next.accept(vote).map_err(Refusal::LaterTerm)?;
        let commit = self.replace(next, Some(epoch)).map_err(|error| self.refusal(&error))?;
        Ok(if self.remember_unchanged(vote) { self.votes.store.latest() } else { commit })
    }

    /// Votes for a proposal and applies it, because that vote makes the majority.
    pub(crate) fn decide(&mut self, vote: &VnodeVote, epoch: Epoch) -> Result<Commit, Refusal> {
        let before = self.acceptor().clone();
        before.clone().accept(vote).map_err(Refusal::LaterTerm)?;
        // A crash must not leave the rows beside a vote that an abandoned proposal outranks.
        if before.vote.ballot.term != vote.ballot.term {
            self.vote(vote, epoch)?;
        }
        if let Err(refusal) = self.apply(vote) {
            // A vote that cannot be applied here would block this replica's own terms.
            self.replace(before, None).map_err(|error| self.refusal(&error))?;
            return Err(refusal);
        }
        self.note_applied(vote)
    }

    /// Applies a committed proposal whose basis this replica has.
    pub(crate) fn commit(&mut self, vote: &VnodeVote) -> Result<Commit, Refusal> {
        self.apply(vote)?;
        self.note_applied(vote)
    }

    /// Applies the pending vote if its leader has: `next` can overtake the news of that commit.
    pub(crate) fn commit_before(
        &self,
        next: &VnodeVote,
        basis: &VnodeClock,
    ) -> Result<(), Refusal> {
        let last = &self.acceptor().vote;
        let first = groups_of(last).iter().find_map(|group| DotRange::of(&group.writes));
        let is_earlier = last.ballot.term == next.ballot.term && last.ballot < next.ballot;
        if is_earlier && first.is_some_and(|dots| basis.contains(dots.first)) {
            self.apply(last)?;
        }
        Ok(())
    }

    /// Applies the groups of a committed proposal in one WAL batch.
    pub(crate) fn apply(&self, vote: &VnodeVote) -> Result<Commit, Refusal> {
        self.remember_unchanged(vote);
        let writes =
            Vec::from_iter(groups_of(vote).iter().flat_map(|it| it.writes.iter().cloned()));
        let Some((row, _)) = writes.first() else { return Ok(Commit::default()) };
        let now = self.votes.env.wall();
        match self.votes.replica.timed(row, |store| store.apply_group(&writes, None, now)) {
            Ok(applied) => {
                let written = groups_of(vote).iter().filter(|group| !group.writes.is_empty());
                written.for_each(|group| self.remember(group, true));
                Ok(applied.commit)
            }
            // Its incarnation was retired without it, so it takes effect nowhere.
            Err(StoreError::Void { .. }) => Ok(Commit::default()),
            Err(error) => Err(self.refusal(&error)),
        }
    }

    fn note_applied(&mut self, vote: &VnodeVote) -> Result<Commit, Refusal> {
        let mut next = self.acceptor().clone();
        next.applied(vote);
        let commit = self.replace(next, None).map_err(|error| self.refusal(&error))?;
        if self.acceptor().vote.ballot == vote.ballot {
            // Every earlier proposal is now applied here or void.
            let (keyspace, vnode) = self.place;
            for dot in self.state.proposed.iter().flat_map(|range| range.dots()) {
                self.votes
                    .store
                    .release_dot(keyspace, vnode, dot)
                    .map_err(|it| self.refusal(&it))?;
            }
            self.state.proposed.clear();
        }
        Ok(commit)
    }

    /// Remembers the commands that changed nothing, and returns whether there are any. They have no
    /// dots that would show a commit later. They need none, because their replies are reads.
    fn remember_unchanged(&self, vote: &VnodeVote) -> bool {
        // After a split, a vote also has the groups of the vnode's siblings.
        let is_here = |key: &[u8]| self.votes.store.vnode_of(key) == self.place.1;
        let groups = groups_of(vote).iter().filter(|it| it.table.is_some() && is_here(&it.key));
        groups.inspect(|group| self.remember(group, true)).count() > 0
    }

    /// Without `is_applied`, the group's dots may also have been counted as void.
    fn remember(&self, group: &PendingGroup, is_applied: bool) {
        let table = group.table.or_else(|| Some(group.writes.first()?.0.table));
        let Some((id, table)) = group.write_id.zip(table) else { return };
        let store = &self.votes.store;
        let reply = group.reply.as_ref().filter(|_| is_applied).map(saved_reply);
        let is_typed =
            store.table(table).is_some_and(|it| it.options.policy == ConflictPolicy::Typed);
        let needs_deltas = is_applied && !(is_typed && reply.is_some());
        let deltas = if needs_deltas { &group.writes[..] } else { &[] };
        if !id.is_internal() {
            let encoded = group.reply.clone().filter(|_| is_applied).map(encode_reply);
            let delta = deltas.first().filter(|_| !is_typed).map(|(_, delta)| delta);
            let (keyspace, vnode) = self.place;
            let key = RowKey { keyspace, table, vnode, key: group.key.clone() };
            self.votes.replica.store_receipt((&key, id), (delta, &encoded.unwrap_or_default()));
        }
        store.remember_command((table, &group.key, id), deltas, reply, self.votes.env.wall());
    }

    /// Stores a new state of the acceptor.
    fn replace(&mut self, next: VnodeAcceptor, epoch: Option<Epoch>) -> Result<Commit, StoreError> {
        let Votes { store, env, .. } = self.votes;
        let commit = store.put_vote_record(self.place, epoch, &encode_vote_record(&next))?;
        let before = std::mem::replace(&mut self.state.acceptor, next);
        let VnodeAcceptor { promised, vote } = self.acceptor();
        self.votes.replica.unapplied.update(self.place, vote);
        let is_own = self.leads() == Some(vote.ballot.term);
        // A pull may have brought the groups of the replaced vote, and carries no write IDs.
        if !is_own && (vote.ballot != before.vote.ballot || vote.pending.is_none()) {
            // A group that is proposed again is undecided, and its dots may have arrived as void.
            for group in groups_of(&before.vote).iter().filter(|it| !groups_of(vote).contains(it)) {
                let clock = store.clock(self.place.0, self.place.1);
                if let Some(dots) =
                    DotRange::of(&group.writes).filter(|it| clock.contains(it.first))
                {
                    let is_certain = vote.ballot.term == before.vote.ballot.term;
                    self.remember(group, is_certain || self.state.proposed.contains(&dots));
                }
            }
        }
        if !vote.state.holds.is_empty() || vote.pending.is_some() && !is_own {
            self.votes.mark(self.place);
        }
        let frees_keys =
            before.vote.state.holds.iter().any(|hold| !vote.state.holds.contains(hold));
        if self.state.candidacy == Some(before.promised) && *promised != before.promised {
            let (state, now) = (&mut *self.state, env.now());
            let last = if now < state.yields_until.plus(RIVALRY_MS) { state.yield_ms } else { 0 };
            state.yield_ms = (2 * last).clamp(YIELD_MS.start, YIELD_MS.end);
            state.yields_until = now.plus(state.yield_ms / 2 + env.random() % state.yield_ms);
        }
        if let Some(release) = self.state.release.take_if(|_| frees_keys) {
            release.end();
        }
        Ok(commit)
    }

    pub(super) fn restore(&mut self, stored: &VnodeAcceptor) {
        self.state.acceptor.inherit(stored);
        self.votes.replica.unapplied.update(self.place, &self.acceptor().vote);
        if !self.is_settled() {
            self.votes.mark(self.place);
        }
    }

    pub(super) fn inherit(&mut self, other: &VnodeAcceptor) -> Result<(), StoreError> {
        let mut next = self.acceptor().clone();
        next.inherit(other);
        // After a loss of data, this replica may have chosen a term that it had used before.
        self.state.candidacy = self.leads();
        let is_joining = self.votes.replica.is_joining(self.place.0, self.place.1);
        if is_joining || next.vote.ballot != self.acceptor().vote.ballot {
            self.state.remembers_since = self.votes.env.now();
        }
        self.replace(next, None).map(drop)
    }

    /// Leaves the fate of this replica's proposals to the vnode's new owners.
    pub(super) fn abandon_dots(&mut self) {
        let dots = self.state.proposed.drain(..).flat_map(DotRange::dots);
        dots.for_each(|dot| self.votes.store.abandon_dot(self.place, dot));
    }

    /// Signals the end of the next hold.
    pub(crate) fn release(&mut self) -> Release {
        self.state.release.get_or_insert_with(Release::new).clone()
    }

    fn refusal(&self, error: &StoreError) -> Refusal {
        self.votes.replica.refusal(error)
    }
}

pub(super) fn groups_of(vote: &VnodeVote) -> &[PendingGroup] {
    vote.pending.as_deref().unwrap_or_default()
}
