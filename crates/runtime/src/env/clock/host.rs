//! The host as the rest of the runtime sees it: the same, but with the checked wall clock.

use futures::future::BoxFuture;
use meridian_types::Millis;

use super::Clock;
use crate::env::host::Host;

#[deny(clippy::missing_trait_methods, reason = "a default would hide the real host's method")]
impl Host for Clock {
    fn wall(&self) -> Millis {
        self.time()
    }

    fn now(&self) -> Millis {
        self.host.now()
    }

    fn nanos(&self) -> u64 {
        self.host.nanos()
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.host.spawn(task);
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        self.host.block(work);
    }

    fn behind(&self, begin: &mut dyn FnMut()) {
        self.host.behind(begin);
    }

    fn in_front(&self, begin: &mut dyn FnMut()) {
        self.host.in_front(begin);
    }

    fn streams(&self) {
        self.host.streams();
    }

    fn clients_ask(&self, ask: bool) {
        self.host.clients_ask(ask);
    }

    fn shards(&self) -> usize {
        self.host.shards()
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.host.yield_now()
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        self.host.sleep(until)
    }
}
