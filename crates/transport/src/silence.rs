//! Since when nothing was heard.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A stream may be silent for this many times its limit while its siblings are heard.
const SHARED_PATIENCE: u32 = 4;

/// A timer that is later than this has waited for a CPU.
const STARVED: Duration = Duration::from_millis(20);

/// When any of the streams in one direction of a link was last heard. On a full line, TCP can stall one
/// connection for seconds while the others move.
pub(crate) type Heard = Arc<Mutex<Instant>>;

/// Tells a link that is silent from a process that was not running.
#[derive(Clone, Debug)]
pub(crate) struct Silence {
    limit: Duration,
    /// How late this process's own timer may be before its silence proves nothing: what was heard
    /// meanwhile waits unread. Also how long it then gets to read it.
    grace: Duration,
    /// Added to the limit while this process waits for a CPU, as its pings and pongs then do.
    starved_slack: Duration,
    due: Instant,
    heard: Instant,
    siblings: Option<Heard>,
    /// Whether a sibling has ended since this stream was last heard.
    is_doubted: bool,
}

impl Silence {
    pub(crate) fn new(limit: Duration, keep_alive: Duration, now: Instant) -> Self {
        Self {
            limit,
            grace: keep_alive,
            starved_slack: Duration::ZERO,
            due: now + limit,
            heard: now,
            siblings: None,
            is_doubted: false,
        }
    }

    pub(crate) fn sharing(self, siblings: Option<Heard>) -> Self {
        Self { siblings, ..self }
    }

    pub(crate) fn when_starved(self, starved_slack: Duration) -> Self {
        Self { starved_slack, ..self }
    }

    /// Counts the silence from this time, unless it counts from a later one.
    pub(crate) fn begins_at(&mut self, start: Instant) {
        self.heard = self.heard.max(start);
        self.due = self.heard + self.limit;
    }

    /// Stops the siblings from extending the silence until this stream is heard again. One that
    /// was dialed anew may take another route, so it says nothing about the older ones.
    pub(crate) fn doubt(&mut self) {
        self.is_doubted = true;
    }

    pub(crate) fn heard(&mut self, now: Instant) {
        self.begins_at(now);
        self.is_doubted = false;
        if let Some(siblings) = &self.siblings {
            *siblings.lock() = now;
        }
    }

    /// When to ask [`Self::is_too_long`] next.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Whether the link is silent for too long.
    pub(crate) fn is_too_long(&mut self, now: Instant) -> bool {
        if let Some(siblings) = self.siblings.as_ref().filter(|_| !self.is_doubted) {
            let latest = self.heard + self.limit * SHARED_PATIENCE;
            self.due = self.due.max(latest.min(*siblings.lock() + self.limit));
        }
        if now < self.due {
            return false;
        }
        if now - self.due > STARVED && now < self.heard + self.limit + self.starved_slack {
            self.due = now + self.limit;
            return false;
        }
        if now - self.due > self.grace {
            self.due = now + self.grace;
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);
    const KEEP_ALIVE: Duration = Duration::from_millis(500);

    #[test]
    fn a_starved_process_waits_longer_but_not_for_ever() {
        let mut silence = Silence::new(LIMIT, KEEP_ALIVE, Instant::now()).when_starved(2 * LIMIT);
        assert!(silence.clone().is_too_long(silence.due()));
        let verdicts = [(); 3].map(|()| silence.is_too_long(silence.due() + 2 * STARVED));
        assert_eq!(verdicts, [false, false, true]);
    }

    #[test]
    fn silence_lasts_from_what_was_heard_last() {
        let start = Instant::now();
        let mut silence = Silence::new(LIMIT, KEEP_ALIVE, start);
        silence.heard(start + KEEP_ALIVE);
        assert!(!silence.is_too_long(start + LIMIT));
        assert!(silence.is_too_long(start + LIMIT + KEEP_ALIVE));
    }

    #[test]
    fn a_stalled_stream_lives_longer_while_a_sibling_is_heard() {
        for (sibling_until, ends_at) in [(0, 1), (1, 2), (9, SHARED_PATIENCE)] {
            let start = Instant::now();
            let mut stalled =
                Silence::new(LIMIT, KEEP_ALIVE, start).sharing(Some(Heard::new(start.into())));
            let mut sibling = stalled.clone();
            let end = (1..9).find(|step| {
                sibling.heard(start + LIMIT * sibling_until.min(*step));
                stalled.is_too_long(start + LIMIT * *step)
            });
            assert_eq!(end, Some(ends_at));
        }
    }

    #[test]
    fn a_process_that_was_paused_reads_before_it_judges() {
        let start = Instant::now();
        let mut silence = Silence::new(LIMIT, KEEP_ALIVE, start);
        let awake = start + 10 * LIMIT;
        assert!(!silence.is_too_long(awake));
        assert!(!silence.is_too_long(awake + KEEP_ALIVE / 2));
        assert!(silence.is_too_long(awake + KEEP_ALIVE));
    }
}
