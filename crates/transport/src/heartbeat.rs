//! When a dialed stream sends its pings, and when it has waited too long for a pong.
//!
//! A stream with something unconfirmed pings every `keep_alive`. Any other rests between its pings, and
//! that time does not count as silence. So only the failure of an unused link is noticed late.

use std::time::Duration;

use futures::stream::{Stream, TryStreamExt};
use meridian_wire::v1::LinkDown;
use meridian_wire::v1::link_down::Item;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::incumbent::{Pings, Process};
use crate::peer::PeerLink;
use crate::queue::Attached;
use crate::silence::Silence;
use crate::{Class, LinkOptions, LinkProblem};

/// The pings of one stream.
pub(crate) struct Heartbeat<'a> {
    pub(crate) options: &'a LinkOptions,
    pub(crate) peer: &'a PeerLink,
    pub(crate) class: Class,
    pub(crate) to: Process,
    /// A peer of protocol 4 expects a ping every `keep_alive`.
    pub(crate) may_rest: bool,
}

// The intervals of idle streams, in multiples of `keep_alive`.
const REMOTE_FACTOR: u32 = 5;
/// Both ends notice when one's pings stop, so those of the other only have to measure the round trip.
const SECOND_END_FACTOR: u32 = 8;
/// The control stream watches the link. The others only keep firewalls from forgetting them.
const MAX_FACTOR: u32 = 120;

impl Heartbeat<'_> {
    fn rest(&self) -> Duration {
        let mut factor = self.peer.slowdown();
        if self.options.is_remote(self.peer.dc()) {
            factor *= REMOTE_FACTOR;
        }
        if factor > 1 && self.options.handshake.node > self.peer.id {
            factor *= SECOND_END_FACTOR;
        }
        let factor = if self.class == Class::Control { factor.min(MAX_FACTOR) } else { MAX_FACTOR };
        self.options.keep_alive * if self.may_rest { factor - 1 } else { 0 }
    }

    /// Pings until the stream fails.
    pub(crate) async fn run(
        &self,
        attached: &Attached,
        mut answers: impl Stream<Item = Result<LinkDown, LinkProblem>> + Unpin,
    ) -> LinkProblem {
        let pings = watch::Sender::new(Pings { to: self.to, sent: 0, answered: 0 });
        let (is_control, keep_alive) = (self.class == Class::Control, self.options.keep_alive);
        if is_control {
            self.peer.incumbent.follow(pings.subscribe());
        }
        let mut silence =
            Silence::new(self.options.patience(self.class), keep_alive, Instant::now())
                .sharing(self.peer.heard_on_dialed.clone());
        let mut doubts = self.peer.doubts.subscribe();
        let (mut pinged, mut next) = (Instant::now(), Instant::now());
        let (mut rest, mut is_resting) = (Duration::ZERO, false);
        loop {
            tokio::select! {
                biased;
                answer = answers.try_next() => match answer {
                    Ok(Some(LinkDown { item: Some(Item::Pong(pong)) })) => {
                        let now = Instant::now();
                        silence.heard(now);
                        let is_confirmed = attached.pong(pong.messages);
                        // A pong that only reports progress repeats the previous number.
                        let Pings { sent, answered, .. } = *pings.borrow();
                        if pong.ping > answered && pong.ping == sent {
                            if is_control {
                                self.peer.set_round_trip(now - pinged);
                            }
                            if is_confirmed {
                                (next, is_resting) = (next + rest, true);
                            }
                        }
                        pings.send_modify(|pings| pings.answered = pong.ping);
                    }
                    Ok(Some(_)) => silence.heard(Instant::now()),
                    Ok(None) => return LinkProblem::closed(),
                    Err(problem) => return problem,
                },
                () = sleep_until(next) => {
                    (pinged, rest) = (Instant::now(), self.rest());
                    next = pinged + keep_alive;
                    if std::mem::take(&mut is_resting) {
                        silence.begins_at(pinged.checked_sub(keep_alive).unwrap_or(pinged));
                    }
                    pings.send_modify(|pings| pings.sent += 1);
                    attached.ping(pings.borrow().sent, rest);
                }
                () = sleep_until(silence.due()), if !is_resting => {
                    if silence.is_too_long(Instant::now()) {
                        self.peer.fell_silent(self.class);
                        return LinkProblem::Silent;
                    }
                }
                () = attached.used(), if is_resting => next = next.min(Instant::now() + keep_alive),
                Ok(()) = doubts.changed() => next = Instant::now(),
                () = self.peer.incumbent.probe_wanted(), if is_control => next = Instant::now(),
            }
        }
    }
}
