//! Bounds the memory of running reads. Their size is unknown in advance, so each reserves that of
//! the node's recent values.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use meridian_service::pool::{Holder, Permit, Pool};
use meridian_service::{CallContext, GetOutcome, KeyElement, Outcome, RequestError, ScanRow};

const NAME: &str = "bytes of running reads";
/// Reads reserve nothing while recent values are below this size. It is also the unit of permits.
const UNIT_BYTES: usize = 4 << 10;
/// The estimate rises at once, and falls by one part in so many with each smaller value.
const RECENT: usize = 8;
/// This many reads can always run.
const MIN_READS: usize = 8;

pub(crate) struct ReadRoom {
    units: usize,
    permits: Pool,
    recent_bytes: AtomicUsize,
}

impl ReadRoom {
    pub(crate) fn new(bytes: usize) -> Self {
        let units = bytes / UNIT_BYTES;
        Self { units, permits: Pool::new(NAME, units), recent_bytes: AtomicUsize::new(0) }
    }

    /// The expected size of a read; zero if it is negligible.
    pub(crate) fn expected_bytes(&self) -> usize {
        self.recent_bytes.load(Relaxed) / UNIT_BYTES * UNIT_BYTES
    }

    /// Notes the size of a value or reply. Small ones leave the shared counter alone.
    pub(crate) fn note(&self, bytes: usize) {
        let recent = self.recent_bytes.load(Relaxed);
        if recent.max(bytes) >= UNIT_BYTES {
            self.recent_bytes.store(bytes.max(recent - recent / RECENT), Relaxed);
        }
    }

    /// Waits for room, at the expense of the request's timeout.
    pub(crate) async fn reserve(
        &self,
        holder: Holder,
        context: &mut CallContext,
    ) -> Result<Permit, RequestError> {
        let units = (self.expected_bytes() / UNIT_BYTES).min(self.units / MIN_READS);
        let (started, claim) = (Instant::now(), self.permits.claim(holder, units));
        let Ok(permit) = tokio::time::timeout(context.timeout, claim).await else {
            return Err(RequestError::Overloaded { queue: NAME, limit: self.units * UNIT_BYTES });
        };
        context.timeout = context.timeout.saturating_sub(started.elapsed());
        Ok(permit)
    }
}

/// The size of the data that a read has returned.
pub(crate) fn read_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Got(got) => got.bytes(),
        Outcome::MultiGot(all) => all.iter().flatten().map(GetOutcome::bytes).sum(),
        Outcome::Key(key) => key.elements.iter().map(KeyElement::bytes).sum(),
        Outcome::Page(page) => page.rows.iter().map(ScanRow::bytes).sum(),
        Outcome::InSession(inside) => read_bytes(&inside.outcome),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_types::RequestId;

    use super::*;

    #[tokio::test]
    async fn large_reads_wait_for_room_until_values_are_small_again() {
        let room = ReadRoom::new(1 << 20);
        let context = &mut CallContext {
            id: RequestId(uuid::Uuid::nil()),
            timeout: Duration::from_millis(1),
        };
        room.note(16 << 20);
        let mut running = Vec::new();
        for _ in 0..MIN_READS {
            running.push(room.reserve(Holder::NODE, context).await.unwrap());
        }
        assert!(matches!(
            room.reserve(Holder::NODE, context).await,
            Err(RequestError::Overloaded { .. })
        ));
        room.reserve(Holder::of("another user"), context).await.unwrap();
        running.pop();
        running.push(room.reserve(Holder::NODE, context).await.unwrap());
        (0..100).for_each(|_| room.note(100));
        assert_eq!(room.expected_bytes(), 0);
    }
}
