//! Holds client requests back while a split replaces the components.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use meridian_types::Millis;
use tokio::sync::Notify;

use crate::env::Host;

/// Counts the running client requests.
#[derive(Default)]
pub(super) struct RequestGate {
    running: AtomicUsize,
    is_closed: AtomicBool,
    opened: Notify,
}

/// A running request.
pub(super) struct Pass<'a>(&'a RequestGate);

impl RequestGate {
    /// Admits a request, unless the gate is closed.
    pub(super) fn try_enter(&self) -> Option<Pass<'_>> {
        // In this order, either `close` sees the request or the request sees `close`.
        self.running.fetch_add(1, Ordering::SeqCst);
        let pass = Pass(self);
        (!self.is_closed.load(Ordering::SeqCst)).then_some(pass)
    }

    /// Waits for the gate to open; `None` at the deadline.
    pub(super) async fn enter(&self, host: &dyn Host, deadline: Millis) -> Option<Pass<'_>> {
        loop {
            let opened = self.opened.notified();
            if let Some(pass) = self.try_enter() {
                return Some(pass);
            }
            tokio::select! {
                biased;
                () = opened => {}
                () = host.sleep(deadline) => return None,
            }
        }
    }

    /// Waits until `is_done` holds. It is checked whenever the gate opens.
    pub(super) async fn until(&self, is_done: impl Fn() -> bool) {
        loop {
            let opened = self.opened.notified();
            if is_done() {
                return;
            }
            opened.await;
        }
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(super) fn open(&self) {
        self.is_closed.store(false, Ordering::SeqCst);
        self.opened.notify_waiters();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.load(Ordering::SeqCst) == 0
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}
