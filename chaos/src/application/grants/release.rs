//! Decides whether a write or an expiry made a condition true again between two of its grants.

use std::time::Duration;

use super::{Attempt, Context, Event, FOREVER, Fate, State, Ttl};

/// Nodes round deadlines to milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

/// Whether something happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proof {
    No,
    Maybe,
    Yes,
}

/// The writes of one key.
pub(super) struct Events<'a> {
    /// In the order in which they began.
    own: Vec<&'a Event>,
    anywhere: &'a [Event],
    default_ttl: Option<Duration>,
    context: &'a Context<'a>,
}

impl<'a> Events<'a> {
    pub(super) fn new(
        own: &'a [Event],
        anywhere: &'a [Event],
        default_ttl: Option<Duration>,
        context: &'a Context<'a>,
    ) -> Self {
        let mut own = Vec::from_iter(own);
        own.sort_by_key(|it| it.attempt.began);
        Self { own, anywhere, default_ttl, context }
    }

    /// Whether one of two grants had ended before the other. `b` was acknowledged last.
    pub(super) fn are_apart(&self, [a, b]: [&Event; 2]) -> Proof {
        match self.has_ended(a, b) {
            // The replies need not be in the order of the grants.
            Proof::No if b.attempt.began < a.attempt.ended => self.has_ended(b, a),
            proof => proof,
        }
    }

    fn has_ended(&self, a: &Event, b: &Event) -> Proof {
        let Some(expects) = a.expects().filter(|it| !matches!(it, State::Version(_))) else {
            return Proof::No;
        };
        let from = self.own.partition_point(|it| it.attempt.began < a.attempt.began);
        let to = self.own.partition_point(|it| it.attempt.began <= b.attempt.ended);
        let (before, between) = self.own[..to].split_at(from.min(to));
        let setter = self.last_to_set_deadline(a, b, between);
        // A key that has expired can get its old value again.
        let expiry = restores(Some(State::Absent), expects).max(Proof::Maybe);
        let expiry = if self.expires_before(setter, b) { expiry } else { Proof::No };
        let release = |it: &&Event| self.releases(it, [a, b], expects);
        let proof = between.iter().map(release).fold(expiry, Proof::max);
        let may_have_ended = |it: &Event| {
            let may_set_deadline =
                it.attempt.fate != Fate::Acknowledged || self.ttl(setter).is_none();
            release(&it) > Proof::No || may_set_deadline && self.may_expire_between(it, [a, b])
        };
        let mut others = between.iter().chain(before.iter().rev()).copied().chain(self.anywhere);
        let Context { journal, timeline, .. } = self.context;
        let is_blind = journal.is_blind_between(a.attempt.began, Some(b.attempt.ended));
        match proof {
            Proof::Yes => Proof::Yes,
            Proof::No if !is_blind && !others.any(may_have_ended) => Proof::No,
            // The condition held on a replica that knew the first grant, so the doubt is settled.
            _ if [a, setter].iter().all(|it| journal.has_seen(b, it, timeline)) => Proof::Yes,
            _ => Proof::Maybe,
        }
    }

    /// `None` if the write keeps the deadline.
    fn ttl(&self, write: &Event) -> Option<Duration> {
        match write.ttl {
            Ttl::Keep => None,
            Ttl::OfTable => Some(self.default_ttl.unwrap_or(FOREVER)),
            Ttl::After(ttl) => Some(ttl.min(FOREVER)),
        }
    }

    /// A client can rely on a TTL only from when it sent the write.
    fn expires_before(&self, write: &Event, later: &Event) -> bool {
        self.ttl(write)
            .is_some_and(|ttl| write.attempt.began + ttl <= later.attempt.ended + ROUNDING)
    }

    fn may_expire_between(&self, write: &Event, [a, b]: [&Event; 2]) -> bool {
        let Attempt { ended, fate, .. } = write.attempt;
        self.expires_before(write, b)
            && (fate == Fate::Open
                || self.ttl(write).is_some_and(|it| a.attempt.began <= ended + it))
    }

    /// The last acknowledged renewal of `a` before `b`, or else `a`.
    fn last_to_set_deadline<'b>(
        &self,
        a: &'b Event,
        b: &Event,
        between: &[&'b Event],
    ) -> &'b Event {
        let mut setter = a;
        for &write in between.iter().skip_while(|it| !std::ptr::eq(**it, a)).skip(1) {
            let Attempt { began, ended, fate, .. } = write.attempt;
            if self.ttl(setter).is_some_and(|ttl| setter.attempt.ended + ttl < began) {
                break;
            } else if write.ttl != Ttl::Keep
                && fate == Fate::Acknowledged
                && ended < b.attempt.ended
                && self.reaches(&a.attempt, &write.attempt) > Proof::No
            {
                setter = write;
            }
        }
        setter
    }

    /// Whether a write followed `a`, made the condition true again, and reached `b`.
    fn releases(&self, write: &Event, [a, b]: [&Event; 2], expects: State) -> Proof {
        let (attempt, first, second) = (write.attempt, &a.attempt, &b.attempt);
        let ended = if attempt.fate == Fate::Open { second.ended } else { attempt.ended };
        // It can only have done so in this part of its time.
        let (began, ended) = (attempt.began.max(first.began), ended.min(second.ended));
        let is_own = |it: &Attempt| {
            (it.node, it.began, it.ended) == (attempt.node, attempt.began, attempt.ended)
        };
        let effect = restores(write.leaves, expects);
        if effect == Proof::No || ended < began || std::ptr::eq(write, a) || is_own(second) {
            return Proof::No;
        }
        let part = Attempt { began, ended, ..attempt };
        let follows = match self.reaches(first, &part) {
            // The holder may have failed over, and released its grant there.
            Proof::No if self.context.timeline.explains_move(first, part) => Proof::Maybe,
            proof => proof,
        };
        let is_certain = attempt.fate == Fate::Acknowledged && first.ended <= attempt.began;
        let most = if is_certain { effect } else { Proof::Maybe };
        most.min(follows).min(self.reaches(&part, second))
    }

    /// Whether `later` can build on `earlier`. Without a fault, a request that overtakes a grant and
    /// its release gets the result that it would have got after both.
    fn reaches(&self, earlier: &Attempt, later: &Attempt) -> Proof {
        let Context { journal, timeline, .. } = self.context;
        if timeline.is_cut_off(later, earlier) {
            Proof::No
        } else if journal.has_seen(later, earlier, timeline) || timeline.is_calm(earlier, later) {
            Proof::Yes
        } else {
            Proof::Maybe
        }
    }
}

/// Whether the result of a write meets a condition.
fn restores(leaves: Option<State>, expects: State) -> Proof {
    match (leaves, expects) {
        (Some(State::Absent), State::Field(_, None)) => Proof::Yes,
        (Some(state), _) if state == expects => Proof::Yes,
        // A hash ends with its last field.
        (None, _) | (Some(State::Field(_, None)), State::Absent) => Proof::Maybe,
        _ => Proof::No,
    }
}
