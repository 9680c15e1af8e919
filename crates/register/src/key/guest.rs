//! A proposer that stands in for a key's first one, and gives way to any other.
//!
//! INVARIANT: a guest gives way only before it has proposed. Its write then never takes effect, so
//! another proposer may run it as a new one.

use super::{KeyEvent, KeyReply, KeyState, ballot_of};
use crate::ballot::Ballot;
use crate::mutation::{Rule, broken};
use crate::votes::{Reply, Votes};

/// Decides when a guest gives way.
#[derive(Clone, Debug)]
pub struct Guest {
    first_counter: u64,
    /// The ballot of the last vote of its own acceptor.
    voted_in: Option<Ballot>,
    has_proposed: bool,
}

impl Guest {
    /// A guest whose own acceptor has these votes. Its first ballot lies above `counter` and above
    /// that acceptor's promise.
    #[must_use]
    pub fn new(counter: u64, own: &Votes<KeyState>) -> Self {
        let first_counter = own.promised.map_or(counter, |ballot| ballot.counter.max(counter));
        Self { first_counter, voted_in: ballot_of(&own.vote), has_proposed: false }
    }

    /// Where its ballots begin, until it has proposed.
    #[must_use]
    pub fn first_counter(&self) -> Option<u64> {
        (!self.has_proposed).then_some(self.first_counter)
    }

    /// Notes a proposal that is about to be sent, and returns whether it is the first.
    pub const fn proposes(&mut self) -> bool {
        !std::mem::replace(&mut self.has_proposed, true)
    }

    /// Whether it gives way, because the event shows a ballot that its own acceptor had not seen.
    #[must_use]
    pub fn yields_to(&self, event: &KeyEvent) -> bool {
        let KeyEvent::Answered { reply: KeyReply::Vote(reply), .. } = event else { return false };
        let is_contended = match reply {
            Reply::Outbid { .. } => true,
            Reply::Promised { vote, .. } => ballot_of(vote) > self.voted_in,
            Reply::Accepted { .. } => false,
        };
        is_contended && (!self.has_proposed || broken(Rule::GuestStaysOnceProposed))
    }
}
