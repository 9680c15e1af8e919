//! A timer whose deadline can change.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_types::Millis;

use super::host::Host;

/// Wakes one task using a single pending sleep. Moving the deadline later costs one spurious
/// wake-up instead of a new sleep.
pub(crate) struct Alarm {
    host: Arc<dyn Host>,
    armed: Option<(Millis, BoxFuture<'static, ()>)>,
}

impl Alarm {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        Self { host, armed: None }
    }

    /// Waits until `at`, or forever. A past deadline waits one millisecond, so that a state machine
    /// cannot spin. The future can be dropped and recreated with another deadline.
    pub(crate) async fn until(&mut self, at: Option<Millis>) {
        let Some(at) = at else { return std::future::pending().await };
        let at = at.max(self.host.now().plus(1));
        loop {
            let armed = match &mut self.armed {
                Some((until, sleep)) if *until <= at => sleep,
                armed => &mut armed.insert((at, self.host.sleep(at))).1,
            };
            armed.as_mut().await;
            self.armed = None;
            if self.host.now() >= at {
                return;
            }
        }
    }
}
