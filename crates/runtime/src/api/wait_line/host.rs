//! Keeps the lines of the keys that this replica leads, and gives waiters their turns.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_command::Transaction;
use meridian_crdt::typed::{Element, Kind};
use meridian_service::pool::Holder;
use meridian_service::{KeyPart, ListCommand, ListOperation, ListOutcome, ReadKey, RequestError};
use meridian_store::{Interest, Store, Subscription};
use meridian_types::{ConsistencyLevel, Epoch, ReadClass};
use meridian_wire::v1::wait_line_request::Step;
use meridian_wire::v1::{WaitLineRequest, WaitLineResponse};
use parking_lot::Mutex;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::lines::{Awaited, IsFirst, LineId, Lines, Ticket};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Spawner, spawner};
use crate::net::{Caller, Rpc, operation_failed};
use crate::replica::{Attempt, Evaluator, Replica};

/// How long one request waits for a turn.
pub(super) const POLL_MS: u64 = 2_000;

/// How long a place lasts after the start of its latest request.
const LEASE_MS: u64 = POLL_MS + 1_000;

type Counted = Result<Attempt<Option<u64>>, RequestError>;
type Answer = Result<WaitLineResponse, RequestError>;

/// Serves the requests of waiters, from this node and from others.
pub(crate) struct WaitLineHost {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) lines: Mutex<Lines>,
}

impl WaitLineHost {
    /// Serves another node. Waits last seconds, so they do not count as forwarded requests; the
    /// number of places bounds them.
    pub(crate) fn serve_peer(
        self: &Arc<Self>,
        caller: Caller,
        holder: Holder,
        request: &WaitLineRequest,
    ) {
        match self.begin(holder, request) {
            Ok(answer) => self.spawn(move |this| async move {
                let encoded = answer.await.map(|answer| answer.encode_to_vec().into());
                this.rpc.answer_operation(caller, encoded);
            }),
            Err(error) => self.rpc.answer_operation(caller, Err(error)),
        }
    }

    /// Takes or gives up a place before it returns, so that a leave cannot overtake its wait.
    pub(super) fn begin(
        self: &Arc<Self>,
        holder: Holder,
        request: &WaitLineRequest,
    ) -> Result<BoxFuture<'static, Answer>, RequestError> {
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let WaitLineRequest { is_list, is_stream, wanted, waiter, position, .. } = *request;
        let table = request.table.parse().map_err(failed)?;
        let (awaits, ticket) = match (is_stream, is_list) {
            (true, _) => (Awaited::Stream, Ticket { position: 0, waiter }),
            (_, true) => (Awaited::List, Ticket { position, waiter }),
            _ => (Awaited::SortedSet, Ticket { position, waiter }),
        };
        let line = LineId { table, key: request.key.clone(), awaits };
        let (this, now) = (Arc::clone(self), self.env.now());
        let mut lines = self.lines.lock();
        lines.expire(now);
        Ok(match Step::try_from(request.step).map_err(failed)? {
            Step::Join if is_stream => Box::pin(async move {
                Ok(WaitLineResponse {
                    is_turn: true,
                    position: this.header_digest(&line)?,
                    has_place: false,
                })
            }),
            Step::Join => Box::pin(async move { this.join(&line, holder, waiter, wanted).await }),
            Step::Wait => {
                let is_first = lines.enter(&line, holder, ticket, wanted, now.plus(LEASE_MS))?;
                match is_stream {
                    true => Box::pin(async move { this.follow(&line, position, is_first).await }),
                    false => Box::pin(async move { this.wait(&line, ticket, is_first).await }),
                }
            }
            Step::Leave => {
                lines.leave(&line, ticket);
                Box::pin(std::future::ready(Ok(WaitLineResponse::default())))
            }
        })
    }

    async fn join(&self, line: &LineId, holder: Holder, waiter: u64, wanted: u64) -> Answer {
        // Counting is needed only to pass other waiters.
        let has_waiters = self.lines.lock().has_waiters(line);
        let elements = self.elements(line, has_waiters).await?;
        let mut lines = self.lines.lock();
        let position = lines.next_position(self.env.wall());
        // A busy queue needs no line, and a key of another type gets its error from the pop.
        if elements.is_none_or(|count| count > 0 && !lines.has_waiters(line)) {
            return Ok(WaitLineResponse { is_turn: true, position, has_place: false });
        }
        let expires = self.env.now().plus(LEASE_MS);
        // The first one tries even an empty key, because its pop makes this replica catch up.
        let is_first =
            *lines.enter(line, holder, Ticket { position, waiter }, wanted, expires)?.borrow();
        let is_turn = is_first || lines.is_enough(line, elements.unwrap_or(0));
        Ok(WaitLineResponse { is_turn, position, has_place: true })
    }

    async fn wait(&self, line: &LineId, ticket: Ticket, is_first: IsFirst) -> Answer {
        let is_turn = tokio::select! {
            biased;
            is_turn = self.turn(line, is_first) => is_turn,
            () = self.env.pause(POLL_MS) => Ok(false),
        };
        if is_turn.is_err() {
            self.lines.lock().leave(line, ticket);
        }
        Ok(WaitLineResponse { is_turn: is_turn?, position: ticket.position, has_place: true })
    }

    /// Returns `false` if the place has ended or was renewed. Only the first place follows the
    /// key, which changes with replicated writes, hints and repair alike.
    async fn turn(&self, line: &LineId, mut is_first: IsFirst) -> Result<bool, RequestError> {
        // A busy key could keep this loop from ever yielding to the timer.
        let until = self.env.now().plus(POLL_MS);
        while is_first.wait_for(|is_first| *is_first).await.is_ok() && self.env.now() < until {
            let mut key = self.subscribe(line)?;
            let before = key.changes(None).position;
            if self.elements(line, false).await?.is_some_and(|count| count > 0) {
                return Ok(true);
            }
            let has_ended = tokio::select! {
                biased;
                moved = is_first.changed() => moved.is_err(),
                () = key.changed(Some(before)) => false,
            };
            if has_ended {
                break;
            }
        }
        Ok(false)
    }

    fn subscribe(&self, line: &LineId) -> Result<Subscription, RequestError> {
        let keyspace = self.cluster.table(&line.table)?.keyspace.def.id;
        let interest = Interest::Key { table: line.table.table(), key: &line.key };
        self.store.subscribe(keyspace, &interest).map_err(failed)
    }

    /// Waits until a stream's header no longer has the digest `seen`. The end of the poll is a turn
    /// too, because an entry of another datacenter can arrive after its header.
    async fn follow(&self, line: &LineId, seen: u64, mut place: IsFirst) -> Answer {
        let until = self.env.now().plus(POLL_MS);
        let mut key = self.subscribe(line)?;
        loop {
            let (before, position) = (key.changes(None).position, self.header_digest(line)?);
            if position != seen || self.env.now() >= until || place.has_changed().is_err() {
                return Ok(WaitLineResponse { is_turn: true, position, has_place: true });
            }
            tokio::select! {
                biased;
                _ = place.changed() => {}
                () = key.changed(Some(before)) => {}
                () = self.env.sleep(until) => {}
            }
        }
    }

    fn header_digest(&self, line: &LineId) -> Result<u64, RequestError> {
        let Some(table) = self.typed_table(line)? else { return Ok(0) };
        let read = local_read(line, KeyPart::Page { after: None, limit: 1 });
        let Attempt::Done(done) = self.evaluator.read(&table, &read, self.env.wall())? else {
            return Ok(0);
        };
        Ok(match done.outcome?.elements.pop().map(|it| it.element) {
            Some(Element::Value(header)) => xxh3_64(&header),
            _ => 0,
        })
    }

    /// Fails if this replica cannot read the key.
    fn typed_table(&self, line: &LineId) -> Result<Option<Arc<TableRef>>, RequestError> {
        let table = self.cluster.table(&line.table)?;
        if !table.is_typed() {
            return Ok(None);
        }
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&line.key));
        self.replica.check_read(keyspace, vnode, Epoch(0), ReadClass::One).map_err(failed)?;
        Ok(Some(table))
    }

    /// The number of elements on this replica, or `None` if the key has another type. Unless it
    /// must be exact, it may be 1 for any key that is not empty.
    async fn elements(&self, line: &LineId, is_exact: bool) -> Result<Option<u64>, RequestError> {
        let Some(table) = self.typed_table(line)? else { return Ok(None) };
        let mut preparations = 0;
        loop {
            let attempt = match line.awaits == Awaited::List {
                true => self.length(&table, line)?,
                false => self.cardinality(&table, line, is_exact)?,
            };
            match attempt {
                Attempt::Done(elements) => return Ok(elements),
                Attempt::NeedsIndex(index) => {
                    Box::pin(self.evaluator.prepare(&table, index, preparations)).await?;
                    preparations += 1;
                }
                // The pop waits for the transaction that holds the key.
                Attempt::Held(_) => return Ok(Some(1)),
            }
        }
    }

    fn length(&self, table: &TableRef, line: &LineId) -> Counted {
        let length = ListCommand::new(line.key.clone(), ListOperation::Length);
        let length = Transaction::on_list(line.table.clone(), length, ConsistencyLevel::LocalOne);
        let counted = self
            .evaluator
            .evaluate((table, self.store.vnode_of(&line.key)), &length, None, false)
            .and_then(|attempt| {
                map_done(attempt, |done| Ok(Some(ListOutcome::try_from(done.outcome?)?.length)))
            });
        match counted {
            Err(RequestError::Mistyped(_)) => Ok(Attempt::Done(None)),
            counted => counted,
        }
    }

    fn cardinality(&self, table: &TableRef, line: &LineId, is_exact: bool) -> Counted {
        let read = local_read(line, if is_exact { KeyPart::Count } else { KeyPart::Kind });
        map_done(self.evaluator.read(table, &read, self.env.wall())?, |done| {
            let key = done.outcome?;
            Ok(key.kind.map_or(Some(0), |it| (it == Kind::SortedSet).then(|| key.count.max(1))))
        })
    }
}

spawner!(WaitLineHost);

fn local_read(line: &LineId, part: KeyPart) -> ReadKey {
    let (key, consistency) = (line.key.clone(), ConsistencyLevel::LocalOne);
    ReadKey { table: line.table.clone(), key, field: None, part, consistency }
}

fn map_done<T>(
    attempt: Attempt<T>,
    count: impl FnOnce(T) -> Result<Option<u64>, RequestError>,
) -> Counted {
    Ok(match attempt {
        Attempt::Done(done) => Attempt::Done(count(done)?),
        Attempt::NeedsIndex(index) => Attempt::NeedsIndex(index),
        Attempt::Held(release) => Attempt::Held(release),
    })
}

fn failed(why: impl ToString) -> RequestError {
    operation_failed(why.to_string(), false)
}
