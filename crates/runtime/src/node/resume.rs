//! Carries a client's watch or blocking pop over a split.

use std::sync::Arc;

use meridian_service::{
    CallContext, KeyWait, RequestError, Waiter, Waiting, Watch, WatchEvent, WatchStream, Watching,
};

use super::split::Generations;

/// A watch that the next generation reopens at its last checkpoint.
pub(super) struct ResumingWatch {
    generations: Arc<Generations>,
    context: CallContext,
    /// Has the cursor of the last checkpoint.
    watch: Watch,
    /// The stream and the number of splits of its ring; `None` while it must be reopened.
    stream: Option<(Box<dyn WatchStream>, u8)>,
}

impl ResumingWatch {
    pub(super) async fn open(
        generations: &Arc<Generations>,
        context: CallContext,
        watch: Watch,
    ) -> Result<Self, RequestError> {
        let mut this = Self { generations: Arc::clone(generations), context, watch, stream: None };
        this.reopen().await?;
        Ok(this)
    }

    async fn reopen(&mut self) -> Result<(), RequestError> {
        let admitted = self.generations.admit(self.context).await?;
        let (generation, context) = (admitted.generation, admitted.context);
        let opened = generation.watches.open(context, self.watch.clone()).await;
        self.stream = Some((admitted.finish(opened, false)?, generation.store.splits()));
        Ok(())
    }

    async fn next_event(&mut self) -> Result<WatchEvent, RequestError> {
        loop {
            let Some((stream, splits)) = &mut self.stream else {
                self.reopen().await?;
                continue;
            };
            match stream.next().await {
                Ok(event) => {
                    if let WatchEvent::Checkpoint(checkpoint) = &event {
                        self.watch.cursor = Some(checkpoint.cursor.clone());
                    }
                    return Ok(event);
                }
                Err(_) if self.watch.cursor.is_some() && self.generations.is_past(*splits) => {
                    self.stream = None;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl WatchStream for ResumingWatch {
    fn next(&mut self) -> Watching<'_, WatchEvent> {
        Box::pin(self.next_event())
    }
}

/// A blocked client that joins the line of the next generation.
pub(super) struct ResumingWaiter {
    generations: Arc<Generations>,
    context: CallContext,
    wait: KeyWait,
    waiter: Box<dyn Waiter>,
    /// The number of splits of the waiter's ring.
    splits: u8,
}

impl ResumingWaiter {
    pub(super) fn new(generations: &Arc<Generations>, context: CallContext, wait: KeyWait) -> Self {
        let generation = generations.current();
        let waiter = generation.wait_lines.waiter(context, wait.clone());
        let splits = generation.store.splits();
        Self { generations: Arc::clone(generations), context, wait, waiter, splits }
    }

    async fn next_turn(&mut self) {
        let (generations, splits) = (&self.generations, self.splits);
        let is_replaced = || generations.store.splits() != splits && !generations.gate.is_closed();
        tokio::select! {
            biased;
            () = generations.gate.until(is_replaced) => {}
            () = self.waiter.turn() => return,
        }
        let mut next = Self::new(generations, self.context, self.wait.clone());
        // The client tries its pop now in any case, and then waits for its next turn.
        if let Err(error) = next.waiter.join().await {
            tracing::debug!(%error, "a blocked client cannot join its line after the split");
        }
        *self = next;
    }
}

impl Waiter for ResumingWaiter {
    fn join(&mut self) -> Watching<'_, bool> {
        self.waiter.join()
    }

    fn turn(&mut self) -> Waiting<'_> {
        Box::pin(self.next_turn())
    }

    fn leave(&mut self) -> Waiting<'_> {
        self.waiter.leave()
    }
}
