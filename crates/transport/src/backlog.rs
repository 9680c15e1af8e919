//! Notices a stream that takes messages faster than it delivers them.
//!
//! The length of its queue cannot tell, because sockets and routers hold seconds of a slow line's data.

use std::time::Duration;

use tokio::time::Instant;

/// A message that is on its way for this long starts a backlog.
const DELAY: Duration = Duration::from_millis(900);

/// A ping overtakes the queue, so only the pong of the next one can count those messages.
const PINGS: u32 = 2;

/// Follows one message at a time. Its number is the count of messages that the stream had taken.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Backlog {
    #[default]
    None,
    Timing {
        message: u64,
        since: Instant,
        pings: u32,
    },
    /// It lasts until this message has arrived.
    Draining {
        message: u64,
    },
}

impl Backlog {
    /// Notes that a ping is sent, after the stream has taken so many messages.
    pub(crate) fn pinged(&mut self, taken: u64, now: Instant) {
        match self {
            Self::None => *self = Self::Timing { message: taken, since: now, pings: 0 },
            Self::Timing { since, pings, .. } => {
                *pings += 1;
                if *pings >= PINGS && now - *since >= DELAY {
                    *self = Self::Draining { message: taken };
                }
            }
            Self::Draining { .. } => {}
        }
    }

    /// Notes the count in a pong.
    pub(crate) fn arrived(&mut self, messages: u64) {
        if let Self::Timing { message, .. } | Self::Draining { message } = *self
            && messages >= message
        {
            *self = Self::None;
        }
    }

    pub(crate) const fn exists(self) -> bool {
        matches!(self, Self::Draining { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_begins_with_a_late_message_and_ends_when_all_before_it_have_arrived() {
        let (mut backlog, mut now) = (Backlog::default(), Instant::now());
        let counts = [(5, 4), (9, 5), (20, 10), (30, 15), (40, 20), (41, 39), (42, 40)];
        let states = counts.map(|(taken, arrived)| {
            now += DELAY;
            backlog.pinged(taken, now);
            backlog.arrived(arrived);
            backlog.exists()
        });
        assert_eq!(states, [false, false, false, false, true, true, false]);
    }
}
