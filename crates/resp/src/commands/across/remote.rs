//! The keys of all slots, as the commands of a transaction across slots see them. Every method may
//! block its thread on a dry run.

use std::collections::BTreeMap;

use meridian_crdt::typed::list::Side;
use meridian_front::Front;
use meridian_service::pool::Holder;
use meridian_service::{
    BatchOutcome, Delete, ListCommand, ListOperation, Publication, ReadKey, Touch, Transaction,
};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::call::{self, Call};
use super::part::Part;
use crate::codec::program::malformed;
use crate::codec::reply::Protocol;
use crate::commands::datacenter::receivers_elsewhere;
use crate::commands::db::SlotId;
use crate::commands::db::request::{Target, TypedRequest};
use crate::commands::db::slot::{Access, Accessed, Served};
use crate::commands::prelude::*;

/// The size limit of the calls of one run, with their short answers.
const MAX_BYTES: usize = 48 << 20;

/// A wrong guess costs a run, so only the first runs guess.
const GUESSING_RUNS: usize = 2;

/// A slot that a run has used stays in all later runs, so the holds only grow.
pub(super) type Parts = BTreeMap<(TableName, SlotId), Part>;

pub(super) type DryRun = (Transaction, oneshot::Sender<Bytes>);

pub(super) fn part_of<'p>(
    parts: &'p mut Parts,
    front: &Front,
    table: &TableName,
    key: &Bytes,
) -> &'p mut Part {
    let entry = parts.entry((table.clone(), SlotId::of(front, key)));
    entry.or_insert_with(|| Part::new(table.clone(), key.clone()))
}

/// One run of a transaction's commands.
pub(crate) struct Remote {
    pub(super) front: Front,
    pub(crate) holder: Holder,
    pub(super) began: Millis,
    /// The number of earlier runs.
    pub(crate) runs: usize,
    pub(super) parts: Parts,
    pub(super) dry_runs: mpsc::Sender<DryRun>,
    pub(super) bytes: usize,
}

impl Remote {
    pub(crate) fn is_one_slot(&self, keys: &[Bytes]) -> bool {
        let mut slots = keys.iter().map(|key| SlotId::of(&self.front, key));
        slots.next().is_some_and(|first| slots.all(|slot| slot == first))
    }

    /// Runs a command on keys of one slot. Returns its reply, and whether it wrote.
    pub(crate) fn command(
        &mut self,
        table: &TableName,
        (words, plan): (&[Bytes], &Plan),
        how: (Protocol, u64),
    ) -> Result<(Reply, bool), RequestError> {
        let answer =
            self.call((table, &plan.keys()), call::of_command(words, how), plan.writes(), None)?;
        call::decode_reply(answer).ok_or_else(malformed)
    }

    /// The number of subscribers on other nodes that a message would reach.
    pub(crate) fn receivers(&self, publication: &Publication) -> Result<usize, RequestError> {
        if self.dry_runs.is_closed() {
            return Err(RequestError::Stopping);
        }
        Handle::current().block_on(receivers_elsewhere(&self.front, self.holder, publication))
    }

    /// Runs one step of a command on keys of several slots.
    pub(crate) fn access(&mut self, table: &TableName, access: Access) -> Served {
        let target = Target { table, level: ConsistencyLevel::One };
        let key = match &access {
            Access::Request(Request::MultiGet(gets)) => {
                let results = gets.keys.iter().map(|key| self.send(table, target.get(key.clone())));
                return Ok(Accessed::Request(Outcome::MultiGot(results.collect())));
            }
            Access::Request(Request::Batch(batch)) => {
                let results =
                    batch.items.iter().map(|item| self.send(table, target.put(item.clone(), None)));
                return Ok(Accessed::Request(Outcome::Batch(BatchOutcome {
                    results: results.collect(),
                })));
            }
            Access::List(ListCommand {
                key,
                operation: ListOperation::Move { from, destination, to },
                ..
            }) => {
                return self.move_element(table, (key, *from), (destination, *to));
            }
            Access::Request(
                Request::Get(Get { key, .. })
                | Request::Put(Put { item: PutItem { key, .. }, .. })
                | Request::Delete(Delete { key, .. })
                | Request::Touch(Touch { key, .. })
                | Request::Change(Change { key, .. })
                | Request::ReadKey(ReadKey { key, .. }),
            )
            | Access::List(ListCommand { key, .. })
            | Access::Label(key, _)
            | Access::Stream(key, _) => key.clone(),
            Access::Request(_) | Access::Bounded(..) => return Err(malformed()),
        };
        let (writes, blind) = (access.writes(), call::blind_result(&access));
        let guess = blind.as_ref().map(|_| Bytes::new());
        let answer = self.call((table, &[key]), call::of_access(table, access)?, writes, guess)?;
        match blind.filter(|_| answer.is_empty()) {
            Some(success) => Ok(success),
            None => call::decode_served(answer).ok_or_else(malformed)?,
        }
    }

    fn send<T: TypedRequest>(
        &mut self,
        table: &TableName,
        request: T,
    ) -> Result<T::Outcome, RequestError> {
        match self.access(table, Access::Request(request.into_request()))? {
            Accessed::Request(outcome) => T::outcome(outcome).map_err(CommandError::into_request),
            _ => Err(malformed()),
        }
    }

    /// Pushes first, so that a destination of another type leaves the source as it is.
    fn move_element(
        &mut self,
        table: &TableName,
        source: (&Bytes, Side),
        destination: (&Bytes, Side),
    ) -> Served {
        let mut list = |key: &Bytes, operation| {
            self.access(table, Access::List(ListCommand::new(key.clone(), operation)))
        };
        let index = if source.1 == Side::Left { 0 } else { -1 };
        let values = match list(source.0, ListOperation::Range { start: index, stop: index })? {
            Accessed::List(end) if !end.values.is_empty() => end.values,
            empty => return Ok(empty),
        };
        list(
            destination.0,
            ListOperation::Push { side: destination.1, values, only_existing: false },
        )?;
        list(source.0, ListOperation::Pop { side: source.1, count: 1 })
    }

    fn call(
        &mut self,
        (table, keys): (&TableName, &[Bytes]),
        call: Call,
        writes: bool,
        guess: Option<Bytes>,
    ) -> Result<Bytes, RequestError> {
        let key = keys.first().ok_or_else(malformed)?;
        self.front.limits().data.check_key(key)?;
        self.check_size()?;
        let part = part_of(&mut self.parts, &self.front, table, key);
        let guess = guess.or_else(|| part.guess(&call, key)).filter(|_| self.runs < GUESSING_RUNS);
        let answer = match part.known_answer(&call).or(guess) {
            Some(answer) => answer,
            None => {
                let (sender, answer) = oneshot::channel();
                drop(self.dry_runs.blocking_send((part.dry_run(&call, keys, self.began), sender)));
                // The transaction has failed with the dry run's error.
                answer.blocking_recv().or(Err(RequestError::Stopping))?
            }
        };
        self.bytes += part.record(call, if writes { keys } else { &[] }, &answer);
        Ok(answer)
    }

    pub(super) fn check_size(&self) -> Result<(), RequestError> {
        let slots = self.front.limits().data.batch_keys;
        if self.bytes <= MAX_BYTES && self.parts.len() <= slots {
            return Ok(());
        }
        let why = format!(
            "a transaction can use at most {slots} slots and {MAX_BYTES} bytes of commands; nothing was written"
        );
        Err(RequestError::InvalidArgument { what: "transaction", why })
    }
}
