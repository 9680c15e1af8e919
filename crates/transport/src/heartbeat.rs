//! When a dialed stream sends its pings, and when it has waited too long for a pong.
//!
//! A stream with something unconfirmed pings every `keep_alive`. Any other rests between its pings, and
//! that time does not count as silence. So only the failure of an unused link is noticed late.
//! It does not repeat a ping whose pong is late, or slow nodes would slow each other further.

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
        self.options.keep_alive * (factor - 1)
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
        let (mut doubts, mut round_trips) = (self.peer.doubts.subscribe(), RoundTrips::default());
        let (mut next, mut rest) = (Instant::now(), Duration::ZERO);
        // The silence counts only while a ping is unanswered.
        let (mut pinged, mut silence) = (next, None::<Silence>);
        // Pings are repeated until this one has been answered.
        let mut awaited = 0;
        loop {
            let Pings { sent, answered, .. } = *pings.borrow();
            tokio::select! {
                biased;
                answer = answers.try_next() => {
                    let (item, now) = match answer {
                        Ok(Some(LinkDown { item })) => (item, Instant::now()),
                        Ok(None) => return LinkProblem::closed(),
                        Err(problem) => return problem,
                    };
                    silence.get_or_insert_with(|| self.silence(now)).heard(now);
                    // A pong that only reports progress repeats the previous number.
                    if let Some(Item::Pong(pong)) = item {
                        pings.send_modify(|pings| pings.answered = pong.ping);
                        if let Some(time) = round_trips.pong(pong.ping, now, keep_alive).filter(|_| is_control) {
                            self.peer.set_round_trip(time);
                        }
                        if !attached.pong(pong.messages) {
                            (awaited, next) = (sent + 1, next.min(pinged + keep_alive));
                        } else if answered < awaited && awaited <= pong.ping {
                            next = pinged + keep_alive + rest;
                        }
                    }
                    silence.take_if(|_| pings.borrow().answered == sent);
                }
                () = sleep_until(next) => {
                    (pinged, rest) = (Instant::now(), self.rest());
                    let (is_idle, slack) = (answered >= awaited, self.peer.slack(self.options));
                    next = pinged + keep_alive + rest * u32::from(is_idle);
                    let since = pinged.checked_sub(keep_alive).unwrap_or(pinged);
                    silence.get_or_insert_with(|| self.silence(since + slack * u32::from(is_idle)));
                    pings.send_modify(|pings| pings.sent += 1);
                    round_trips.timed.get_or_insert((sent + 1, pinged));
                    attached.ping(sent + 1, rest + slack);
                }
                () = sleep_until(silence.as_ref().map_or(next, Silence::due)), if silence.is_some() => {
                    if silence.as_mut().is_some_and(|it| it.is_too_long(Instant::now())) {
                        self.peer.fell_silent(self.class);
                        return LinkProblem::Silent;
                    }
                }
                () = attached.used(), if awaited <= sent => {
                    (awaited, next) = (sent + 1, next.min(Instant::now() + keep_alive));
                }
                Ok(()) = doubts.changed() => {
                    (awaited, next) = (sent + 1, Instant::now());
                    let since = next.checked_sub(keep_alive).unwrap_or(next);
                    silence.get_or_insert_with(|| self.silence(since)).doubt();
                }
                () = self.peer.incumbent.probe_wanted(), if is_control => {
                    (awaited, next) = (sent + 1, Instant::now());
                }
            }
        }
    }

    fn silence(&self, since: Instant) -> Silence {
        Silence::new(self.options.patience(self.class), self.options.keep_alive, since)
            .when_starved(self.peer.starved_slack(self.options))
            .sharing(self.peer.heard_on_dialed.clone())
    }
}

/// Times one ping at a time, which may outlast several later ones.
#[derive(Default)]
struct RoundTrips {
    timed: Option<(u64, Instant)>,
    last: Duration,
}

impl RoundTrips {
    /// A time above `usual` counts only if it repeats, because one late pong shows a pause.
    fn pong(&mut self, ping: u64, now: Instant, usual: Duration) -> Option<Duration> {
        let time = now - self.timed.take_if(|(number, _)| *number <= ping)?.1;
        Some(time.min(std::mem::replace(&mut self.last, time).max(usual)))
    }
}
