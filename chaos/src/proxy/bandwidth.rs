//! A limit on the bytes that some connections send together.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Connections take turns this often, so that a busy one does not starve the others.
const TURNS_PER_SECOND: u64 = 100;

const PACKET_BYTES: usize = 1_500;

/// A line with a capacity. The default has no limit.
#[derive(Debug, Default)]
pub struct Bandwidth {
    /// Bytes per second, or 0.
    rate: watch::Sender<u64>,
    /// When the admitted bytes have been sent.
    busy_until: Mutex<Option<Instant>>,
}

impl Bandwidth {
    /// Sets the capacity. 0 is no limit.
    pub fn limit(&self, bytes_per_second: u64) {
        if *self.rate.borrow() != bytes_per_second {
            *self.busy_until.lock() = None;
            self.rate.send_replace(bytes_per_second);
        }
    }

    pub(super) fn turn_bytes(&self) -> usize {
        usize::try_from(*self.rate.borrow() / TURNS_PER_SECOND)
            .unwrap_or(usize::MAX)
            .max(PACKET_BYTES)
    }

    /// Waits for as long as the line needs to send these bytes after the earlier ones.
    pub(super) async fn transmit(&self, bytes: u64) {
        let mut rates = self.rate.subscribe();
        loop {
            let rate = *rates.borrow_and_update();
            let Some(micros) = (bytes * 1_000_000).checked_div(rate) else { return };
            let sent = {
                let (mut busy_until, now) = (self.busy_until.lock(), Instant::now());
                let begins = busy_until.map_or(now, |until| until.max(now));
                *busy_until.insert(begins + Duration::from_micros(micros))
            };
            if timeout_at(sent, rates.changed()).await.is_err() {
                return;
            }
        }
    }
}
