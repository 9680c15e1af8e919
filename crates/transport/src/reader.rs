//! Reads an admitted stream: answers its pings, and delivers its messages.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use meridian_base::poll_set::when_woken;
use meridian_wire::v1::link_down::Item as Answer;
use meridian_wire::v1::link_up::Item;
use meridian_wire::v1::{self, LinkDown, LinkUp};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::activity::Activity;
use crate::compression::Decompressor;
use crate::fragments::{Reassembly, message_size};
use crate::options::LinkOptions;
use crate::peer::AcceptedStream;
use crate::silence::Silence;

/// Reads one stream.
pub(crate) struct Reader {
    options: Arc<LinkOptions>,
    accepted: AcceptedStream,
    answers: mpsc::Sender<LinkDown>,
    /// Number of the last ping.
    ping: u64,
    messages: u64,
    /// Whether bytes have arrived since the last pong.
    activity: Activity,
    memory: Arc<Semaphore>,
    partial: Option<Reassembly>,
}

impl Reader {
    pub(crate) fn new(
        (options, memory): (Arc<LinkOptions>, Arc<Semaphore>),
        accepted: AcceptedStream,
        answers: mpsc::Sender<LinkDown>,
        activity: Activity,
    ) -> Self {
        Self { options, accepted, answers, ping: 0, messages: 0, activity, memory, partial: None }
    }

    pub(crate) async fn run(mut self, mut items: impl Stream<Item = LinkUp> + Unpin) {
        let options = Arc::clone(&self.options);
        let peer = Arc::clone(&self.accepted.peer);
        let patience = options.patience(self.accepted.class);
        let mut silence =
            Silence::new(patience, options.keep_alive, Instant::now() + peer.slack(&options))
                .when_starved(peer.starved_slack(&options))
                .sharing(peer.heard_on_accepted.clone());
        let mut timer = pin!(sleep_until(silence.due()));
        let replaced = self.accepted.replaced.clone();
        let mut replaced = when_woken(replaced.cancelled());
        let mut stopped = when_woken(peer.stopped());
        let (activity, keep_alive) = (self.activity.clone(), options.keep_alive);
        let mut progress = pin!(next_progress(&activity, keep_alive));
        let (mut proven, mut decompressor) = (false, Decompressor::default());
        loop {
            // A stream that always has something must leave the thread to others now and then.
            tokio::task::consume_budget().await;
            tokio::select! {
                biased;
                () = &mut stopped => return,
                () = &mut replaced => return,
                // Pings may be queued behind a lot of data, whose arrival proves the same.
                () = &mut progress => {
                    progress.set(next_progress(&activity, keep_alive));
                    if self.activity.take() {
                        silence.heard(Instant::now());
                        self.pong();
                    }
                }
                item = items.next() => {
                    let Some(item) = item.and_then(|it| decompressor.decompress(it)) else { return };
                    silence.heard(Instant::now());
                    if let Item::Ping(ping) = &item {
                        silence.begins_at(Instant::now() + Duration::from_millis(ping.rest_ms.into()));
                    }
                    if !proven {
                        self.accepted.prove();
                        proven = true;
                    }
                    if let (Item::Fragment(first), None) = (&item, &self.partial) {
                        self.partial = tokio::select! {
                            biased;
                            () = &mut stopped => return,
                            () = &mut replaced => return,
                            begun = self.begin_message(first) => begun,
                        };
                        silence.heard(Instant::now());
                    }
                    if self.handle(item).is_none() {
                        return;
                    }
                }
                () = &mut timer => {
                    if silence.is_too_long(Instant::now()) {
                        return peer.fell_silent(self.accepted.class);
                    }
                    timer.as_mut().reset(silence.due());
                }
            }
        }
    }

    /// Prepares for the message that starts with this fragment, unless it is too large.
    async fn begin_message(&self, first: &v1::Fragment) -> Option<Reassembly> {
        let size = message_size(first)?;
        let is_oversized = size > self.options.message_bytes;
        let memory = if is_oversized { Some(self.reserve(size).await?) } else { None };
        Some(Reassembly::new(size, memory))
    }

    /// Waits for memory. Flow control holds the sender back meanwhile, and pongs keep the link up.
    async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        let mut permit = pin!(Arc::clone(&self.memory).acquire_many_owned(bytes));
        while !self.answers.is_closed() {
            match timeout(self.options.keep_alive, &mut permit).await {
                Ok(permit) => return permit.ok(),
                Err(_elapsed) => self.pong(),
            }
        }
        None
    }

    /// Handles one item; `None` where the stream must end.
    fn handle(&mut self, item: Item) -> Option<()> {
        match item {
            Item::Ping(ping) => {
                self.ping = ping.number;
                self.pong();
            }
            Item::Frame(frame) if frame.excess == 0 && self.partial.is_none() => {
                self.messages += frame.messages.len() as u64;
                self.accepted.peer.received(self.accepted.class, frame.messages);
            }
            Item::Fragment(fragment) => {
                let AcceptedStream { peer, class, .. } = &self.accepted;
                self.partial.as_mut()?.append(&fragment)?;
                peer.received_fragment(*class);
                if fragment.remaining == 0 {
                    self.messages += 1;
                    peer.received(*class, vec![self.partial.take()?.finish()]);
                }
            }
            Item::Frame(_) | Item::Hello(_) | Item::Compressed(_) => return None,
        }
        Some(())
    }

    fn pong(&self) {
        self.activity.take();
        let pong = v1::Pong { ping: self.ping, messages: self.messages };
        // No room: pongs wait already, and each says the same.
        let _ = self.answers.try_send(answer(Answer::Pong(pong)));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.activity.end();
    }
}

async fn next_progress(activity: &Activity, keep_alive: Duration) {
    activity.arrived().await;
    sleep(keep_alive).await;
}

pub(crate) fn answer(item: Answer) -> LinkDown {
    LinkDown { item: Some(item) }
}
