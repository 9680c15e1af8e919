//! Writes that depend on the versions of a key's values.
//!
//! The listener reads the key together with a guard, checks the precondition, and writes only if
//! the key is unchanged. The guard is a watched version, or the causal context at a serial level.

use std::time::Instant;

use bytes::Bytes;
use meridian_service::{
    CallContext, Condition, Effect, Get, GetOutcome, KeyVersion, Outcome, Precondition, Program,
    Put, PutOutcome, Request, RequestError, Results, SessionOutcome, Transaction, Versions,
};
use meridian_types::ConsistencyLevel;

use crate::access::{Principal, permissions};
use crate::front::{Front, apart, in_session};

impl Front {
    /// Runs a put, or a delete if it has no value, provided that the precondition holds. The
    /// outcome is that of the same put as a request in `session`.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn put_if(
        &self,
        caller: Principal,
        context: CallContext,
        session: Option<Vec<Bytes>>,
        mut put: Put,
        precondition: Precondition,
    ) -> Result<Outcome, RequestError> {
        // The write may begin with a read, whose result must not decide whether it is denied.
        self.authorize(&caller, permissions::write(&put.table))?;
        if put.condition.is_some() {
            let why = "cannot be combined with a condition on versions".to_owned();
            return Err(RequestError::InvalidArgument { what: "condition", why });
        }
        put.condition = precondition.as_condition();
        if put.condition.is_some() || precondition == Precondition::default() {
            return self
                .call_to_the_end(caller, context, in_session(session, Request::Put(put)))
                .await;
        }
        if put.consistency == ConsistencyLevel::Any {
            // Only a replica can check the condition.
            put.consistency = ConsistencyLevel::One;
        }
        let front = self.clone();
        self.to_the_end(async move {
            let mut write =
                GuardedPut { front, caller, context, started: Instant::now(), session, put };
            let outcome = Outcome::Put(write.run(&precondition).await?);
            Ok(match write.session.and_then(|mut tokens| tokens.pop()) {
                Some(token) => {
                    Outcome::InSession(SessionOutcome { token, outcome: Box::new(outcome) })
                }
                None => outcome,
            })
        })
        .await
    }
}

struct GuardedPut {
    front: Front,
    caller: Principal,
    context: CallContext,
    started: Instant,
    session: Option<Vec<Bytes>>,
    put: Put,
}

impl GuardedPut {
    async fn run(&mut self, precondition: &Precondition) -> Result<PutOutcome, RequestError> {
        loop {
            let (got, version) = self.read().await?;
            let exists = !got.values.is_empty();
            let refused = PutOutcome { existed: Some(exists), ..PutOutcome::default() };
            if !precondition.holds(&got.values) {
                return Ok(self.earlier_attempt(got, version).await?.unwrap_or(refused));
            }
            let mut put = self.put.clone();
            // A serial context from the client is a guard of its own, and at least as old as this one.
            let has_own_guard = version.is_none() && put.item.context.is_some();
            let replaces = matches!(precondition.if_match, Some(Versions::Listed(_)));
            let uses_read_context = !has_own_guard && (version.is_none() || replaces);
            if uses_read_context {
                put.item.context = got.context;
            }
            let written = match self.write(put, version).await {
                // The table has been truncated or recreated since the read.
                Err(RequestError::Context(_)) if uses_read_context => None,
                result => result?,
            };
            match written {
                Some(done) => return Ok(PutOutcome { existed: Some(exists), ..done }),
                None if has_own_guard => return Ok(refused),
                None => {}
            }
        }
    }

    /// A retry finds its own value. This sends the write under a guard that cannot hold, so that
    /// only a replica that knows the write ID reports it as applied.
    async fn earlier_attempt(
        &mut self,
        got: GetOutcome,
        version: Option<KeyVersion>,
    ) -> Result<Option<PutOutcome>, RequestError> {
        if self.put.item.write_id.is_none() {
            return Ok(None);
        }
        let mut put = self.put.clone();
        put.item.context = got.context;
        put.condition = version.is_none().then_some(match got.values.is_empty() {
            true => Condition::Present,
            false => Condition::Absent,
        });
        let done = self.write(put, version.map(|version| KeyVersion(!version.0))).await?;
        Ok(done.map(|done| PutOutcome { existed: None, ..done }))
    }

    /// Reads the key, and below the serial levels its version.
    async fn read(&mut self) -> Result<(GetOutcome, Option<KeyVersion>), RequestError> {
        let Put { table, item, consistency, .. } = &self.put;
        let (table, key, consistency) = (table.clone(), item.key.clone(), *consistency);
        let get = Request::Get(Get { table, key, consistency, with_context: true });
        let (outcome, version) =
            if matches!(consistency, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial) {
                (Some(self.call(get).await?), None)
            } else {
                let mut transaction = self.transaction(get);
                (transaction.read_only, transaction.with_versions) = (true, true);
                let (outcome, version) = self.transact(transaction).await?;
                (outcome, Some(version.ok_or_else(unexpected)?))
            };
        match outcome {
            Some(Outcome::Got(got)) => Ok((got, version)),
            _ => Err(unexpected()),
        }
    }

    /// Returns `None` if the key has changed.
    async fn write(
        &mut self,
        put: Put,
        version: Option<KeyVersion>,
    ) -> Result<Option<PutOutcome>, RequestError> {
        let outcome = match version {
            None => Some(self.call(Request::Put(put)).await?),
            Some(version) => {
                let (key, write_id) = (put.item.key.clone(), put.item.write_id);
                let mut transaction = self.transaction(Request::Put(put));
                (transaction.watched, transaction.write_id) = (vec![(key, version)], write_id);
                self.transact(transaction).await?.0
            }
        };
        match outcome {
            // Where the version has held, only the client's own context can have refused the write.
            Some(Outcome::Put(done)) => Ok((done.applied || version.is_some()).then_some(done)),
            Some(_) => Err(unexpected()),
            None => Ok(None),
        }
    }

    fn transaction(&self, request: Request) -> Transaction {
        let Put { table, item, consistency, .. } = &self.put;
        let program = Program::Requests(vec![request]);
        Transaction::new(table.clone(), vec![item.key.clone()], program, *consistency)
    }

    async fn transact(
        &mut self,
        mut transaction: Transaction,
    ) -> Result<(Option<Outcome>, Option<KeyVersion>), RequestError> {
        transaction.session = self.session.clone();
        let mut done = self.front.transact(&self.caller, self.time_left()?, transaction).await?;
        self.follow(done.session);
        let outcome = match done.results {
            Some(Results::Outcomes(mut outcomes)) => Some(outcomes.pop().ok_or_else(unexpected)?),
            Some(_) => return Err(unexpected()),
            None => None,
        };
        Ok((outcome, done.versions.pop()))
    }

    async fn call(&mut self, request: Request) -> Result<Outcome, RequestError> {
        let request = in_session(self.session.clone(), request);
        let (outcome, token) =
            apart(self.front.call(&self.caller, self.time_left()?, request).await?);
        self.follow(token);
        Ok(outcome)
    }

    fn follow(&mut self, token: Option<Bytes>) {
        if let Some(token) = token {
            self.session = Some(vec![token]);
        }
    }

    fn time_left(&self) -> Result<CallContext, RequestError> {
        let level = self.put.consistency;
        let timeout = self.context.timeout.checked_sub(self.started.elapsed());
        let timeout =
            timeout.ok_or(RequestError::Timeout { level, acks: Vec::new(), write: false })?;
        Ok(CallContext { timeout, ..self.context })
    }
}

fn unexpected() -> RequestError {
    let why = "internal error: unexpected response type".to_owned();
    RequestError::Storage { why, effect: Effect::Unknown }
}
