//! The pull session: rule 7 of the design, step by step.

use meridian_crdt::VnodeClock;
use meridian_types::{
    Epoch, KeyspaceId, Millis, Mutation, PeerStanding, VnodeId, VnodeKind, broken,
};

use crate::message::{HeldSpan, PullPage, PullPosition, PullRequest, PulledRow};

/// Most spans that a puller tells of with one question. Both sides read all of their rows before a page goes on.
const MOST_SPANS: usize = 8;

/// Which rows a pull brings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullKind {
    /// Those that the peer has a dot of which the puller lacks, and those with a context.
    Missing,
    /// All of them, and the puller's own rows that the peer does not have are joined with the
    /// peer's clock: for rebuilding replicas and new owners of a vnode. What both have alike is
    /// told by digests and not sent.
    Full,
}

/// What is pulled, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullOptions {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// Which rows.
    pub kind: PullKind,
    /// Most bytes of a page's rows. A page is held in memory on both sides.
    pub page_bytes: usize,
    /// How long the peer may take for a page, in milliseconds.
    pub page_timeout_ms: u64,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullEvent {
    /// The peer's page arrived.
    PageArrived(PullPage),
    /// The peer does not serve the pull.
    Refused(String),
    /// The link to the peer went down, or takes no message.
    PeerDown,
    /// What [`PullAction::Join`] or [`PullAction::JoinClock`] asked for is stored.
    Joined,
    /// It could not be stored.
    JoinFailed(String),
    /// What is here, as [`PullAction::Digest`] asked.
    Digested(Vec<HeldSpan>),
    /// Whether the pull may go by what [`PullAction::Pass`] named.
    Passed(bool),
    /// Time has passed: [`PullSession::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullAction {
    /// Ask the peer for a page.
    Request(PullRequest),
    /// In a full pull: digest the own rows behind a position, so that the peer need not send what it has alike. Then
    /// [`PullEvent::Digested`].
    Digest {
        /// `None` is the vnode's beginning.
        after: Option<PullPosition>,
        /// How many spans, at most.
        spans: usize,
    },
    /// The peer has alike what was digested last, up to a position: nothing is to be joined, and the pull has gone by
    /// there. But not where a write came since the digests were made that the peer had seen: it may have
    /// seen it go. Then [`PullEvent::Passed`].
    Pass {
        /// The last row that is alike; `None` is the vnode's end.
        until: Option<PullPosition>,
        /// The peer's clock at the first page.
        clock: VnodeClock,
    },
    /// Join rows, under the vnode's lock; then [`PullEvent::Joined`].
    Join {
        /// The rows.
        rows: Vec<PulledRow>,
        /// What the peer covered besides each row's entries and context.
        coverage: VnodeClock,
        /// In a full pull: the span of which the puller's own other rows are joined too.
        sweep: Option<Sweep>,
    },
    /// Join the peer's clock: every row behind it is joined. Also where it brings nothing: that the
    /// pull came to its end may be what the puller lacks (rule 10). Then [`PullEvent::Joined`].
    JoinClock {
        /// The peer's clock as it was at the first page.
        clock: VnodeClock,
        /// What the peer could prove then.
        standing: PeerStanding,
        /// After a full pull: the dots of the puller's own entries go into its clock too, for what
        /// is still here now is known.
        own_entries: bool,
    },
    /// The session is over; events that come later do nothing.
    Ended(Result<Pulled, PullError>),
}

/// A span of rows, in a full pull. Rows in it that the page does not name are not there at the
/// peer: each is joined with an empty row under the page's coverage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// Behind this position; `None` is from the vnode's beginning.
    pub after: Option<PullPosition>,
    /// Up to this position, included; `None` is to the vnode's end.
    pub until: Option<PullPosition>,
}

/// A session that came to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pulled {
    /// How many pages the peer sent.
    pub pages: u32,
    /// How many rows came with them.
    pub rows: u64,
    /// [`PullPage::fence`] of the first page; 0 of a session that went on with another one.
    pub fence: Epoch,
    /// Whether the peer was sound by then.
    pub from_sound: bool,
}

/// A session that broke off. The rows that were joined by then stay joined, which is safe; the
/// clock was not, so the next session brings the rest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The peer did not answer in time.
    #[error("the peer did not send page {page} within {timeout_ms} ms")]
    Timeout {
        /// The page, from 1.
        page: u32,
        /// How long was waited.
        timeout_ms: u64,
    },
    /// The link went down.
    #[error("the link to the peer went down")]
    PeerDown,
    /// The peer refused.
    #[error("the peer refused: {0}")]
    Refused(String),
    /// The own store failed.
    #[error("cannot merge the pulled rows: {0}")]
    Store(String),
    /// The peer has lost something since the first page.
    #[error("the peer lost data between the first page and page {page}")]
    HasLess {
        /// The page, from 1.
        page: u32,
    },
    /// The peer has forgotten what is missing here: the vnode must be pulled in full.
    #[error("the peer has garbage-collected writes that this replica lacks; a full sync is needed")]
    MustSweep,
    /// The peer's pages do not come to an end.
    #[error("page {page} does not continue from the previous page")]
    NoProgress {
        /// The page, from 1.
        page: u32,
    },
}

/// What is left of a session that broke off, for another one that goes on there
/// ([`PullSession::go_on_with`]).
///
/// All that the peer had by the clock of the first page is joined, as far as the session came. Here
/// that stays so, whatever comes; and the rows behind it show at least as much later on. So to go on
/// after a pause is what a slow session does. The puller must be in the life that it was in then:
/// another one may have lost what was joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    clock: VnodeClock,
    standing: PeerStanding,
    after: PullPosition,
}

impl Rest {
    /// What the puller has in the end, at least.
    #[must_use]
    pub fn clock(&self) -> &VnodeClock {
        &self.clock
    }
}

/// Pulls one vnode from one peer.
///
/// INVARIANT: the peer's clock is joined after the last row or not at all, and it is the clock of
/// the first page: what the peer applied later may be on no page. Every page is of a moment at which
/// the peer had at least that: one that has lost something meanwhile may have lost what was to come.
#[derive(Clone, Debug)]
pub struct PullSession {
    options: PullOptions,
    /// The own clock at the start, the same for all pages.
    own: VnodeClock,
    /// Everything up to there is joined.
    after: Option<PullPosition>,
    /// The peer's clock of the first page, and what it could prove then.
    first: Option<(VnodeClock, PeerStanding)>,
    /// What the peer was told with the last question.
    told: Vec<HeldSpan>,
    /// How many spans it is told of next: more, as long as all are alike.
    spans: usize,
    done: Pulled,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Digesting,
    /// A page was asked for.
    Asking {
        until: Millis,
    },
    /// The pull goes by what is alike; then the rest of the page is joined, if it was not `all`.
    Passing {
        until: Option<PullPosition>,
        all: bool,
        page: Box<PullPage>,
    },
    /// A page's rows are being joined; then the next page.
    Joining {
        next: Option<PullPosition>,
    },
    JoiningClock,
    Over,
}

impl PullSession {
    /// Starts a session: asks for the first page. `own` is the puller's clock of the vnode.
    pub fn start(
        options: PullOptions,
        own: VnodeClock,
        now: Millis,
        out: &mut Vec<PullAction>,
    ) -> Self {
        let mut session = Self::new(options, own);
        session.next_page(now, out);
        session
    }

    /// Goes on where a session broke off that did not bring all rows. `own` is the puller's clock now.
    pub fn go_on_with(
        options: PullOptions,
        own: VnodeClock,
        Rest { clock, standing, after }: Rest,
        now: Millis,
        out: &mut Vec<PullAction>,
    ) -> Self {
        let (after, first) = (Some(after), Some((clock, standing)));
        let mut session = Self { after, first, ..Self::new(options, own) };
        session.next_page(now, out);
        session
    }

    /// A session whose first page is there already: it was asked for with `own` as the puller's
    /// clock and `told` as what it has, without a position.
    pub fn with_page(
        options: PullOptions,
        own: VnodeClock,
        told: Vec<HeldSpan>,
        page: PullPage,
        now: Millis,
        out: &mut Vec<PullAction>,
    ) -> Self {
        let state = State::Asking { until: now };
        let mut session = Self { told, state, ..Self::new(options, own) };
        session.page_arrived(page, now, out);
        session
    }

    fn new(options: PullOptions, own: VnodeClock) -> Self {
        let (done, state) = (Pulled::default(), State::Over);
        Self { options, own, after: None, first: None, told: Vec::new(), spans: 1, done, state }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: PullEvent, now: Millis, out: &mut Vec<PullAction>) {
        match (event, &self.state) {
            (_, State::Over) => {}
            (PullEvent::Refused(why), _) => self.end(Err(PullError::Refused(why)), out),
            (PullEvent::PeerDown, State::Asking { .. }) => {
                self.end(Err(PullError::PeerDown), out);
            }
            (PullEvent::JoinFailed(why), _) => self.end(Err(PullError::Store(why)), out),
            (PullEvent::PageArrived(page), State::Asking { .. }) => {
                self.page_arrived(page, now, out);
            }
            (PullEvent::Joined, State::Joining { .. }) => self.go_on(now, out),
            (PullEvent::Joined, State::JoiningClock) => self.end(Ok(self.done), out),
            (PullEvent::Digested(held), State::Digesting) => {
                self.told = held;
                self.ask(now, out);
            }
            (PullEvent::Passed(may), State::Passing { .. }) => self.passed(may, now, out),
            (PullEvent::TimePassed, State::Asking { until }) if now >= *until => {
                let (page, timeout_ms) = (self.done.pages + 1, self.options.page_timeout_ms);
                self.end(Err(PullError::Timeout { page, timeout_ms }), out);
            }
            // What is joined is joined, whether or not the peer is still there; a page that was
            // not asked for is none.
            (
                PullEvent::PeerDown
                | PullEvent::PageArrived(_)
                | PullEvent::Joined
                | PullEvent::Digested(_)
                | PullEvent::Passed(_)
                | PullEvent::TimePassed,
                _,
            ) => {}
        }
    }

    /// When [`PullEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        match self.state {
            State::Asking { until } => Some(until),
            State::Digesting
            | State::Passing { .. }
            | State::Joining { .. }
            | State::JoiningClock
            | State::Over => None,
        }
    }

    /// Whether the session is over.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.state, State::Over)
    }

    /// The peer's clock and state at the first page.
    #[must_use]
    pub fn first(&self) -> Option<&(VnodeClock, PeerStanding)> {
        self.first.as_ref()
    }

    /// What is pulled.
    #[must_use]
    pub fn options(&self) -> &PullOptions {
        &self.options
    }

    /// What another session may go on with, where this one broke off and has come anywhere. A full pull
    /// begins anew: what it has gone by was guarded for as long as it ran (rule 10).
    #[must_use]
    pub fn rest(&self) -> Option<Rest> {
        let may_go_on = self.is_over() && self.options.kind == PullKind::Missing;
        let ((clock, standing), after) = self.first.as_ref().zip(self.after.as_ref())?;
        let rest = || Rest { clock: clock.clone(), standing: *standing, after: after.clone() };
        may_go_on.then(rest)
    }

    fn next_page(&mut self, now: Millis, out: &mut Vec<PullAction>) {
        if self.options.kind == PullKind::Missing {
            return self.ask(now, out);
        }
        self.state = State::Digesting;
        out.push(PullAction::Digest { after: self.after.clone(), spans: self.spans });
    }

    fn ask(&mut self, now: Millis, out: &mut Vec<PullAction>) {
        // Half a pull is the first row.
        let max_bytes = match broken(Mutation::JoinClockOfHalfPull) {
            true => 1,
            false => self.options.page_bytes,
        };
        out.push(PullAction::Request(PullRequest {
            keyspace: self.options.keyspace,
            vnode: self.options.vnode,
            clock: self.own.clone(),
            after: self.after.clone(),
            full: self.options.kind == PullKind::Full,
            max_bytes,
            held: self.told.clone(),
            stream: 0,
        }));
        self.state = State::Asking { until: now.plus(self.options.page_timeout_ms) };
    }

    fn page_arrived(&mut self, page: PullPage, now: Millis, out: &mut Vec<PullAction>) {
        let PullPage { ref clock, standing, fence, ref next, .. } = page;
        self.done.pages += 1;
        if page.must_sweep && !broken(Mutation::PullOverForgotten) {
            self.first = None;
            return self.end(Err(PullError::MustSweep), out);
        }
        if self.first.is_none() {
            (self.done.fence, self.done.from_sound) = (fence, standing.kind == VnodeKind::Sound);
        }
        let (all, same) = (page.same >= self.told.len(), self.told.get(..page.same));
        let same = same.unwrap_or(&self.told).last().map(|span| span.until.clone());
        let begins = same.as_ref().filter(|_| !all).unwrap_or(&self.after);
        if next.is_some() && next <= begins {
            self.first = None;
            return self.end(Err(PullError::NoProgress { page: self.done.pages }), out);
        }
        if self.first.as_ref().is_some_and(|(first, _)| !first.is_covered_by(clock)) {
            self.first = None;
            return self.end(Err(PullError::HasLess { page: self.done.pages }), out);
        }
        if self.first.is_none() || broken(Mutation::JoinClockOfTheEnd) {
            self.first = Some((clock.clone(), standing));
        }
        let (Some(until), Some((clock, _))) = (same, &self.first) else {
            self.spans = 1;
            return self.join(page, now, out);
        };
        out.push(PullAction::Pass { until: until.clone(), clock: clock.clone() });
        self.state = State::Passing { until, all, page: Box::new(page) };
    }

    /// What is alike is gone by, or must come all the same.
    fn passed(&mut self, may: bool, now: Millis, out: &mut Vec<PullAction>) {
        let State::Passing { until, all, page } = std::mem::replace(&mut self.state, State::Over)
        else {
            return;
        };
        self.spans = if may && all { MOST_SPANS.min(2 * self.spans) } else { 1 };
        self.told.clear();
        if !may {
            return self.ask(now, out);
        }
        if all {
            self.state = State::Joining { next: until };
            return self.go_on(now, out);
        }
        self.after = until;
        self.join(*page, now, out);
    }

    fn join(&mut self, page: PullPage, now: Millis, out: &mut Vec<PullAction>) {
        let PullPage { clock, rows, next, .. } = page;
        let full = self.options.kind == PullKind::Full;
        let sweep = full.then(|| Sweep { after: self.after.clone(), until: next.clone() });
        self.state = State::Joining { next };
        if rows.is_empty() && sweep.is_none() {
            return self.go_on(now, out);
        }
        self.done.rows += rows.len() as u64;
        out.push(PullAction::Join { rows, coverage: clock, sweep });
    }

    /// The next page, or the clock after the last one.
    fn go_on(&mut self, now: Millis, out: &mut Vec<PullAction>) {
        let State::Joining { next } = &mut self.state else { return };
        if let Some(next) = next.take().filter(|_| !broken(Mutation::JoinClockOfHalfPull)) {
            self.after = Some(next);
            return self.next_page(now, out);
        }
        let Some((clock, standing)) = self.first.take() else { return };
        let own_entries = self.options.kind == PullKind::Full;
        self.state = State::JoiningClock;
        out.push(PullAction::JoinClock { clock, standing, own_entries });
    }

    fn end(&mut self, result: Result<Pulled, PullError>, out: &mut Vec<PullAction>) {
        self.state = State::Over;
        out.push(PullAction::Ended(result));
    }
}

#[cfg(test)]
mod tests;
