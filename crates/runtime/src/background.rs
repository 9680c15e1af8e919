//! What runs beside the requests: wake-ups, the control plane, catalogs, figures.

use std::sync::Arc;

use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody, catalog_digest};

use crate::alarm::Alarm;
use crate::node::Inner;
use crate::tasks::Tasks;

/// How often a node asks one other for its catalog's digest.
const CATALOG_EVERY_MS: u64 = 2_000;

/// How long it waits for the answer.
const CATALOG_TIMEOUT_MS: u64 = 5_000;

/// How often gauges are brought up to date.
const FIGURES_EVERY_MS: u64 = 1_000;

/// How many times before those are that take a look at everything.
const FIGURES_A_DETAIL: u32 = 5;

/// How often hints whose window has closed are dropped.
const EXPIRE_EVERY_MS: u64 = 60_000;

pub(crate) fn start(inner: &Arc<Inner>, tasks: &mut Tasks) {
    tasks.spawn(&*inner.host, wake_requests(Arc::clone(inner)));
    tasks.spawn(&*inner.host, inner.wal_flusher.run(inner.store.clone()));
    tasks.spawn(&*inner.host, watch_load(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::clock::run(Arc::clone(inner)));
    tasks.spawn(&*inner.host, compare_catalogs(Arc::clone(inner)));
    tasks.spawn(&*inner.host, Arc::clone(inner).finish_catalog_changes());
    tasks.spawn(&*inner.host, crate::layouts::spread(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::layouts::keep_up(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::replication::run(Arc::clone(inner)));
    tasks.spawn(&*inner.host, show_figures(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::heat::watch(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::functions::keep_up(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::batches::finish(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::hints::maintain(Arc::clone(inner)));
    inner.behind(|| start_behind(inner, tasks));
}

/// What nobody waits for.
fn start_behind(inner: &Arc<Inner>, tasks: &mut Tasks) {
    tasks.spawn(&*inner.host, expire_hints(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::intents::deliver(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::kept::ask_keepers(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::forgetting::run(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::verification::run(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::verification::look_again(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::closing::run(Arc::clone(inner)));
    tasks.spawn(&*inner.host, crate::batches::replay(Arc::clone(inner)));
}

/// Wakes waiting requests when their time has come.
async fn wake_requests(inner: Arc<Inner>) {
    let timers = inner.exchanges.timers();
    let mut alarm = Alarm::new(Arc::clone(&inner.host));
    loop {
        match timers.pop_due(inner.host.now()) {
            Ok(call) => inner.wake(call),
            Err(until) => {
                tokio::select! {
                    biased;
                    () = alarm.until(until) => {}
                    () = timers.earlier() => {}
                }
            }
        }
    }
}

/// Measures how late the node's timers are, and how much it answers, while it has something to do.
async fn watch_load(inner: Arc<Inner>) {
    loop {
        match inner.admission.tick(inner.host.now()) {
            Some(next) => inner.host.sleep(next).await,
            None => inner.admission.asked().await,
        }
    }
}

/// Compares catalogs with one node after the other.
async fn compare_catalogs(inner: Arc<Inner>) {
    // Nodes that start together begin with different peers.
    let mut last = inner.id;
    loop {
        inner.host.pause(CATALOG_EVERY_MS).await;
        let nodes = inner.topology().nodes();
        let next = nodes.iter().find(|node| node.id > last).or_else(|| nodes.first());
        let Some(peer) = next.map(|node| node.id) else { continue };
        last = peer;
        if peer != inner.id && inner.is_alive(peer) {
            inner.compare_catalog(peer).await;
        }
    }
}

impl Inner {
    /// Takes what a node's catalog has and this node's lacks; whether it has all of it now.
    pub(crate) async fn compare_catalog(self: &Arc<Self>, peer: NodeId) -> bool {
        let digest = CatalogMessage::Digest(catalog_digest(&self.store.catalog()));
        let body = PeerBody::Catalog(digest);
        let answer = self.ask(peer, Class::Control, None, body, CATALOG_TIMEOUT_MS).await;
        let theirs = match answer {
            Ok(PeerBody::CatalogReply(CatalogReply::Catalog(theirs))) => theirs,
            Ok(PeerBody::CatalogReply(CatalogReply::Same)) => return true,
            _ => return false,
        };
        let joined = self.off_thread(move |inner| inner.join_catalog(&theirs, None)).await;
        if let Ok(Err(error)) = &joined {
            tracing::error!(peer = self.name_of(peer), %error, "cannot merge the peer's catalog");
        }
        matches!(joined, Ok(Ok(_)))
    }
}

async fn show_figures(inner: Arc<Inner>) {
    loop {
        inner.show_details();
        for _ in 0..FIGURES_A_DETAIL {
            inner.show_figures();
            inner.host.pause(FIGURES_EVERY_MS).await;
        }
    }
}

async fn expire_hints(inner: Arc<Inner>) {
    inner.clock.confirmed().await;
    loop {
        let expired = inner.off_thread(|inner| {
            // Whoever holds nothing any more needs nothing that was written before.
            let is_gone = |node| inner.holds_nothing(node);
            inner.hints.log().expire(inner.host.wall(), &is_gone)
        });
        match expired.await {
            Ok(Ok(by_target)) => {
                inner.tell_given_up();
                for (target, hints) in by_target {
                    tracing::warn!(
                        peer = inner.name_of(target),
                        hints,
                        "dropped hints because the hint window expired or the peer owns no \
                         vnodes; anti-entropy will repair the affected replicas"
                    );
                }
            }
            Ok(Err(error)) => inner.note_storage_failure(&error),
            Err(_) => {}
        }
        tokio::select! {
            biased;
            () = inner.hints.become_needless() => {}
            () = inner.host.pause(EXPIRE_EVERY_MS) => {}
        }
    }
}
