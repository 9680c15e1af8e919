//! Runs programs and their requests.

use bytes::Bytes;
use meridian_command::{Action, KeyCommand, ValueCommand};
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::account::Account;
use meridian_service::bounded::{BoundedOperation, BoundedOutcome};
use meridian_service::items::{ItemAccess, ItemOperation, ItemOutcome};
use meridian_service::{
    BatchOutcome, Change, ChangeOutcome, Expiry, GetOutcome, KeyOutcome, KeyPart, ListCommand,
    ListOutcome, Outcome, PutOutcome, ReadKey, ReadValue, Request, RequestError, Results, Shows,
    Slot, Step, StreamAccess, StreamRows, TouchOutcome, WriteCondition,
};
use meridian_types::{Limits, Millis, TableName};

use crate::bounded::Bounded;
use crate::budget::MAX_REPLY_BYTES;
use crate::change::Plan;
use crate::check::{check_change, check_count, check_read};
use crate::context;
use crate::guard::{Guard, Values};
use crate::overlay::{Overlay, Write};
use crate::stream::Stream;
use crate::{Snapshot, Stop, items, list, new_deadline};

/// The inputs of an evaluation besides its snapshot and program.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Settings<'a> {
    /// The table that every request must name.
    pub table: &'a TableName,
    /// The time by which keys expire.
    pub now: Millis,
    /// The deadline of a put that uses the table's default TTL.
    pub default_expiry: Option<Millis>,
    /// The limits for each request.
    pub limits: Limits,
    /// Whether writes are refused.
    pub read_only: bool,
    /// See [`Slot::is_trial`].
    pub is_trial: bool,
    /// Whether no other replica has checked the snapshot for lost rows. A write then replaces only
    /// the entries that it read and their ancestors, so a lost value survives as a concurrent one.
    pub is_unconfirmed: bool,
    /// Whether the program has a place in its datacenter's single order of commands.
    pub is_ordered: bool,
    /// The lane of its increments; see [`Operation::delta_in_lane`].
    pub lane: u64,
    /// A collection with more rows than this is counted outside the evaluation, and then cached.
    pub uncached_rows: usize,
}

impl<'a> Settings<'a> {
    /// Read-write access with default limits and no default TTL.
    #[must_use]
    pub const fn new(table: &'a TableName, now: Millis) -> Self {
        Self {
            table,
            now,
            default_expiry: None,
            limits: Limits::DEFAULT,
            read_only: false,
            is_trial: false,
            is_unconfirmed: false,
            is_ordered: true,
            lane: 0,
            uncached_rows: 1_024,
        }
    }
}

/// One run of a program on one snapshot.
pub struct Evaluation<'a, S: Snapshot> {
    overlay: Overlay<'a, S>,
    /// Ends the program, even if an interpreter ignores the error that it got.
    abort: Option<Stop>,
    /// Whether the writes are discarded at the end.
    is_dry_run: bool,
    /// The number of deltas before the interpreter began.
    first_delta: usize,
    account: Option<Account>,
}

impl<'a, S: Snapshot> Evaluation<'a, S> {
    /// Starts an evaluation without pending writes.
    pub fn new(snapshot: &'a mut S, settings: Settings<'a>) -> Self {
        Self {
            overlay: Overlay::new(snapshot, settings),
            abort: None,
            is_dry_run: false,
            first_delta: 0,
            account: None,
        }
    }

    /// Sets the account that pays for the next programs.
    pub fn set_account(&mut self, account: Option<Account>) {
        self.account = account;
    }

    /// Runs a program of commands on keys.
    ///
    /// # Errors
    /// The program did not finish. Drop the evaluation without calling [`Self::finish`].
    pub fn run_keys(&mut self, commands: &[KeyCommand]) -> Result<Results, Stop> {
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            outcomes.push(self.command(command)?);
        }
        Ok(Results::Outcomes(outcomes))
    }

    /// Runs a program of one list command.
    ///
    /// # Errors
    /// As [`Self::run_keys`].
    pub fn run_list(&mut self, command: &ListCommand) -> Result<Results, Stop> {
        self.list_command(command).map(Results::List)
    }

    /// Runs a program that gets the table's name, works on a [`Slot`] and encodes its own reply.
    ///
    /// # Errors
    /// As [`Self::run_keys`].
    pub fn run_on_slot(
        &mut self,
        program: impl FnOnce(&TableName, &mut Self) -> Result<Bytes, RequestError>,
    ) -> Result<Results, Stop> {
        self.first_delta = self.overlay.deltas();
        let replies = program(self.overlay.settings.table, self);
        match self.abort.take() {
            Some(stop) => Err(stop),
            None => replies.map(Results::Replies).map_err(Stop::Aborted),
        }
    }

    /// Reads a part of a key.
    ///
    /// # Errors
    /// The read is invalid, the key has another type, or a large collection must be prepared.
    pub fn read(&mut self, read: &ReadKey) -> Result<KeyOutcome, Stop> {
        self.check_table(&read.table)?;
        check_read(read, &self.overlay.settings.limits).map_err(Stop::Failed)?;
        self.read_part(&read.key, read.field.as_ref(), &read.part)
    }

    /// Whether a key exists.
    ///
    /// # Errors
    /// The key is invalid or a row is unreadable.
    pub fn exists(&mut self, key: &Bytes) -> Result<bool, Stop> {
        Ok(self.read_part(key, None, &KeyPart::Kind)?.kind.is_some())
    }

    /// Writes an empty label, which changes no row of the key but gives the program a delta.
    ///
    /// # Errors
    /// The key is invalid or a row is unreadable.
    pub fn leave_trace(&mut self, key: &Bytes) -> Result<(), Stop> {
        self.overlay.atomically(|overlay| {
            let key = overlay.key(key)?;
            overlay.write_label(key, Bytes::new(), 0)
        })
    }

    /// Lets another program run on the writes so far, with deltas and a budget of its own. Returns the
    /// number and the size of the deltas so far.
    pub fn end_program(&mut self) -> (usize, usize) {
        self.overlay.end_program()
    }

    /// The program's deltas, with consecutive dots. They must be stored together.
    #[must_use]
    pub fn finish(self) -> Vec<Write<S::Key>> {
        if self.is_dry_run { Vec::new() } else { self.overlay.into_writes() }
    }

    /// As [`Slot::run`], for a command of the node's own.
    ///
    /// # Errors
    /// The command has failed, or the program has been aborted.
    pub fn run_command(&mut self, command: &KeyCommand) -> Result<Outcome, RequestError> {
        self.interpreted(|this| this.command(command))
    }

    /// Runs one command. If it fails, it leaves no pending write.
    ///
    /// # Errors
    /// See [`Stop`].
    pub fn command(&mut self, command: &KeyCommand) -> Result<Outcome, Stop> {
        let check = if command.writes() { Self::check_write } else { Self::check_table };
        check(self, command.table())?;
        match command {
            KeyCommand::Value(command @ ValueCommand { key, action, condition, .. }) => {
                let value = match action {
                    Action::Get => return self.get(key).map(Outcome::Got),
                    Action::Touch(expiry) => return self.touch(key, *expiry).map(Outcome::Touched),
                    Action::Put { value, expiry } => Some((value, *expiry)),
                    Action::Delete { .. } => None,
                };
                self.put(key, value, *condition, Guard::of(command, false)).map(Outcome::Put)
            }
            KeyCommand::Change(change) => self.change(change).map(Outcome::Changed),
            KeyCommand::Read(read) => self.read(read).map(Outcome::Key),
            KeyCommand::Gets(gets) => self.multi_get(&gets.keys).map(Outcome::MultiGot),
            KeyCommand::Puts(batch) => {
                let limits = &self.overlay.settings.limits;
                check_count(batch.items.len(), limits).map_err(Stop::Failed)?;
                let results = batch.items.iter().map(|item| {
                    let value = item.value.as_ref().map(|value| (value, item.expiry));
                    let version = context::required(item.context.as_ref());
                    per_key(self.put(&item.key, value, None, Guard { version, precondition: None }))
                });
                Ok(Outcome::Batch(BatchOutcome { results: results.collect::<Result<_, _>>()? }))
            }
        }
    }

    fn list_command(&mut self, command: &ListCommand) -> Result<ListOutcome, Stop> {
        if command.operation.writes() {
            self.check_write(self.overlay.settings.table)?;
        }
        list::check(command, &self.overlay.settings)?;
        self.overlay.atomically(|overlay| list::run(overlay, command))
    }

    /// Runs one step of an interpreter, unless the program has been aborted.
    fn interpreted<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, RequestError> {
        if let Some(stop) = &self.abort {
            return Err(stop.clone().into_error());
        }
        per_key(step(self)).unwrap_or_else(|stop| Err(self.abort.insert(stop).clone().into_error()))
    }

    fn check_table(&self, table: &TableName) -> Result<(), Stop> {
        let own = self.overlay.settings.table;
        if table != own {
            return Err(Stop::invalid(
                "table",
                format!("a transaction on {own} cannot use {table}"),
            ));
        }
        Ok(())
    }

    fn check_write(&self, table: &TableName) -> Result<(), Stop> {
        if self.overlay.settings.read_only {
            return Err(Stop::invalid("transaction", "a read-only transaction cannot write"));
        }
        self.check_table(table)
    }

    fn read_part(
        &mut self,
        key: &Bytes,
        field: Option<&Bytes>,
        part: &KeyPart,
    ) -> Result<KeyOutcome, Stop> {
        self.overlay.atomically(|overlay| {
            let key = overlay.key(key)?;
            overlay.read(key, field, part)
        })
    }

    fn apply(&mut self, key: &Bytes, plan: Plan<'_>) -> Result<ChangeOutcome, Stop> {
        self.overlay.atomically(|overlay| {
            let key = overlay.key(key)?;
            overlay.change(key, plan)
        })
    }

    fn get(&mut self, key: &Bytes) -> Result<GetOutcome, Stop> {
        let found = self.read_part(key, None, &KeyPart::Members(Kind::Value, Vec::new()))?;
        let expires = found.expires;
        let values = found.elements.into_iter().filter_map(|it| match it.element {
            Element::Value(value) => Some(ReadValue { value, stamp: it.stamp, expires }),
            _ => None,
        });
        Ok(GetOutcome { values: values.collect(), context: None })
    }

    fn multi_get(&mut self, keys: &[Bytes]) -> Result<Vec<Result<GetOutcome, RequestError>>, Stop> {
        check_count(keys.len(), &self.overlay.settings.limits).map_err(Stop::Failed)?;
        let (mut results, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            let result = match bytes < MAX_REPLY_BYTES {
                true => per_key(self.get(key))?,
                false => Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES }),
            };
            bytes += result.as_ref().map_or(0, GetOutcome::bytes);
            results.push(result);
        }
        Ok(results)
    }

    fn change(&mut self, change: &Change) -> Result<ChangeOutcome, Stop> {
        let kind = check_change(change, &self.overlay.settings.limits).map_err(Stop::Failed)?;
        let Change { replaces, condition, pop, shows, .. } = *change;
        let plan = Plan { kind, replaces, condition, steps: &change.steps, pop, shows };
        self.apply(&change.key, plan)
    }

    /// Writes a string, or deletes the key if there is no value.
    fn put(
        &mut self,
        key: &Bytes,
        value: Option<(&Bytes, Expiry)>,
        condition: WriteCondition,
        guard: Guard<'_>,
    ) -> Result<PutOutcome, Stop> {
        if !guard.is_open() {
            let (is_admitted, exists) = match self.get(key) {
                Ok(GetOutcome { values, .. }) => {
                    (guard.admits(Values::Shown(&values), value.is_none()), !values.is_empty())
                }
                // A collection has no version to name, but it has changed since a context was read.
                Err(Stop::Failed(RequestError::Mistyped(_))) if guard.precondition.is_none() => {
                    (Some(false), true)
                }
                Err(stop) => return Err(stop),
            };
            if is_admitted != Some(true) {
                return Ok(PutOutcome { existed: Some(exists), ..PutOutcome::default() });
            }
        }
        let set = |value: &Bytes| Step::new(Operation::Set(value.clone()));
        let expire = |at| Step::new(Operation::Expire(at));
        let default = self.overlay.settings.default_expiry;
        let mut value = value.map(|(value, it)| (value, new_deadline(it, default)));
        // Replacing a collection deletes it first, and its deadline with it.
        if let Some((_, deadline @ None)) = &mut value {
            let old = self.read_part(key, None, &KeyPart::Kind)?;
            *deadline = old.expires.filter(|_| old.kind != Some(Kind::Value)).map(Some);
        }
        let steps: &[Step] = match value {
            None => &[Step::new(Operation::Clear)],
            Some((value, None)) => &[set(value)],
            Some((value, Some(at))) => &[set(value), expire(at)],
        };
        let kind = value.map(|_| Kind::Value);
        let done = self.apply(key, Plan { kind, replaces: true, condition, ..plan_of(steps) })?;
        let existed = Some(done.kind.is_some());
        Ok(PutOutcome { applied: done.applied, existed, context: None, stamp: done.stamp })
    }

    fn touch(&mut self, key: &Bytes, expiry: Expiry) -> Result<TouchOutcome, Stop> {
        let at = new_deadline(expiry, None).flatten();
        let done = self.apply(key, plan_of(&[Step::new(Operation::Expire(at))]))?;
        let step = done.steps.into_iter().next().unwrap_or_default();
        Ok(TouchOutcome { existed: step.existed, changed: step.changed })
    }
}

const fn plan_of(steps: &[Step]) -> Plan<'_> {
    Plan { kind: None, replaces: false, condition: None, steps, pop: None, shows: Shows::Nothing }
}

/// Separates the failure of one key of a request from a reason to end the program.
fn per_key<T>(result: Result<T, Stop>) -> Result<Result<T, RequestError>, Stop> {
    match result {
        Ok(done) => Ok(Ok(done)),
        Err(Stop::Failed(error)) => Ok(Err(error)),
        Err(stop) => Err(stop),
    }
}

impl<S: Snapshot> Slot for Evaluation<'_, S> {
    fn run(&mut self, request: Request) -> Result<Outcome, RequestError> {
        self.run_command(&request.try_into()?)
    }

    fn list(&mut self, command: &ListCommand) -> Result<ListOutcome, RequestError> {
        self.interpreted(|this| this.list_command(command))
    }

    fn stream(&mut self, key: &Bytes, access: &StreamAccess) -> Result<StreamRows, RequestError> {
        self.interpreted(|this| {
            if access.writes() {
                this.check_write(this.overlay.settings.table)?;
            }
            this.overlay
                .atomically(|overlay| Stream { key: overlay.key(key)?, overlay }.access(access))
        })
    }

    fn items(&mut self, access: &ItemAccess) -> Result<ItemOutcome, RequestError> {
        self.interpreted(|this| {
            if let ItemOperation::Write(_) = access.operation {
                this.check_write(this.overlay.settings.table)?;
            }
            let account = this.account.as_ref();
            this.overlay.atomically(|overlay| items::run(overlay, access, account))
        })
    }

    fn bounded(
        &mut self,
        key: &Bytes,
        operation: BoundedOperation,
    ) -> Result<BoundedOutcome, RequestError> {
        self.interpreted(|this| {
            if operation.writes() {
                this.check_write(this.overlay.settings.table)?;
            }
            this.overlay.atomically(|overlay| Bounded::open(overlay, key)?.run(operation))
        })
    }

    fn label(&mut self, key: &Bytes, text: Bytes) {
        drop(self.interpreted(|this| {
            this.check_write(this.overlay.settings.table)?;
            this.overlay.atomically(|overlay| {
                let key = overlay.key(key)?;
                overlay.label(key, text, this.first_delta)
            })
        }));
    }

    fn make_repeatable(&mut self, seed: u64, began: Millis) {
        let settings = &mut self.overlay.settings;
        if self.overlay.seed.replace(seed).is_none() {
            settings.default_expiry =
                settings.default_expiry.map(|at| began.plus(at.since(settings.now)));
            self.is_dry_run = std::mem::take(&mut settings.read_only);
            settings.is_unconfirmed &= !self.is_dry_run;
            settings.is_ordered |= self.is_dry_run;
        }
    }

    fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    fn time(&self) -> Millis {
        self.overlay.settings.now
    }

    fn is_trial(&self) -> bool {
        self.overlay.settings.is_trial
    }
}
