//! Where a command's requests go: to the service, within the connection's session, or to the slot
//! of a running transaction. Commands are written once against [`Asking`] and run in both places.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_service::{
    CallContext, Get, InSession, ListCommand, ListOperation, ListOutcome, Outcome, Program,
    Request, RequestError, Results, SessionTokens, Transaction, TransactionOutcome,
};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, TableName};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::action::is_write;
use super::error::CommandError;
use super::interpreter::SlotCalls;
use super::keys::Place;
use crate::DoorLimits;
use crate::access::Principal;
use crate::front::{Front, apart, in_session};
use crate::token::{parse_session, session_text};

/// How often an optimistic command starts again after a concurrent write.
const MAX_ATTEMPTS: u64 = 100;
/// The longest pause between two such attempts.
const MAX_BACKOFF_MS: u64 = 64;
/// The shortest timeout of a pop. A pop that times out may have removed elements that nobody
/// receives, and a Redis client has no write ID with which to ask for them again.
const POP_TIMEOUT: Duration = Duration::from_secs(20);

/// The session of a connection. Commands that are under way share it; one that ends after the
/// connection has begun another does nothing to that.
#[derive(Debug)]
pub(super) struct KeptSession {
    tokens: Mutex<SessionTokens>,
    /// For requests that run beside each other: a request has room for as many tokens.
    room: Semaphore,
}

impl KeptSession {
    fn of(tokens: Vec<Bytes>) -> Arc<Self> {
        let (tokens, room) = (SessionTokens::new(tokens), Semaphore::new(InSession::MAX_TOKENS));
        Arc::new(Self { tokens: Mutex::new(tokens), room })
    }

    /// A session at its beginning.
    pub(super) fn begin() -> Arc<Self> {
        Self::of(Vec::new())
    }

    /// Goes on with a session that any door gave.
    pub(super) fn go_on(text: &[u8]) -> Result<Arc<Self>, RequestError> {
        let tokens = parse_session(text)?;
        let most = InSession::MAX_TOKENS;
        if tokens.len() > most {
            let why = format!("{} tokens; at most {most} are allowed", tokens.len());
            return Err(RequestError::InvalidArgument { what: "session", why });
        }
        Ok(Self::of(tokens))
    }

    /// What goes on with it elsewhere; nothing at its beginning.
    pub(super) fn text(&self) -> String {
        session_text(&self.tokens.lock().to_send())
    }

    /// Makes one call with the session's tokens and keeps the token that it returns.
    async fn around<T, F>(&self, call: impl FnOnce(Vec<Bytes>) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<(T, Option<Bytes>), RequestError>>,
    {
        // The semaphore is never closed, so this only waits for earlier calls.
        let _room = self.room.acquire().await;
        let sent = self.tokens.lock().to_send();
        let (outcome, token) = call(sent.clone()).await?;
        if let Some(token) = token {
            self.tokens.lock().answered(&sent, token);
        }
        Ok(outcome)
    }
}

/// Identifies the keys that one transaction can use together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SlotId {
    /// A Redis hash slot.
    Slot(u16),
    /// The only key, where the partitioner has no slots.
    Key(Bytes),
}

impl SlotId {
    pub(super) fn of(front: &Front, key: &Bytes) -> Self {
        front.slot_of(key).map_or_else(|| Self::Key(key.clone()), Self::Slot)
    }
}

/// What is available to make several requests atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// A typed table: transactions run any commands of one slot.
    Programs,
    /// Another table: one write can depend on the version of its key.
    Versions,
    /// A serial level: one write can depend on the context of a read.
    Serial,
    /// Nothing more: the command is inside a transaction already, or the service has none.
    Requests,
}

impl Support {
    pub(super) fn of(front: &Front, table: &TableName, level: ConsistencyLevel) -> Self {
        if matches!(level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial) {
            return Self::Serial;
        }
        match front.policy_of(table) {
            Some(ConflictPolicy::Typed) => Self::Programs,
            Some(_) => Self::Versions,
            None => Self::Requests,
        }
    }
}

/// The service, as one command of a connection calls it.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) front: &'a Front,
    pub(super) principal: &'a Principal,
    pub(super) context: CallContext,
    pub(super) session: Option<&'a KeptSession>,
    /// Whether key reads run on the replica that issues key versions. A quorum read could return
    /// an older state than the version that is to guard it.
    pub(super) is_pinned: bool,
}

impl Caller<'_> {
    /// The same caller, with the timeout of a pop if `is_pop`.
    fn popping(mut self, is_pop: bool) -> Self {
        if is_pop {
            self.context.timeout = self.context.timeout.max(POP_TIMEOUT);
        }
        self
    }

    async fn call(&self, request: Request) -> Result<Outcome, RequestError> {
        match self.session {
            Some(session) if request.may_be_in_session() => {
                let call = |tokens| async move {
                    let inside = in_session(Some(tokens), request);
                    self.front.call(self.principal, self.context, inside).await.map(apart)
                };
                Box::pin(session.around(call)).await
            }
            _ => self.front.call(self.principal, self.context, request).await,
        }
    }

    async fn transact(
        &self,
        mut transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let Self { front, principal, context, session, is_pinned } = *self;
        transaction.with_versions |= is_pinned && transaction.read_only;
        let Some(session) = session else {
            return front.transact(principal, context, transaction).await;
        };
        let call = |tokens| async move {
            transaction.session = Some(tokens);
            let mut outcome = front.transact(principal, context, transaction).await?;
            let token = outcome.session.take();
            Ok((outcome, token))
        };
        Box::pin(session.around(call)).await
    }
}

/// See the module.
#[derive(Clone, Copy)]
pub(super) enum Asking<'a> {
    /// The command runs on the node that the client is connected to.
    Service(Caller<'a>),
    /// The command runs inside a transaction.
    Slot(&'a SlotCalls<'a>),
}

impl<'a> Asking<'a> {
    pub(super) fn limits(&self) -> &'a DoorLimits {
        match self {
            Self::Service(caller) => caller.front.limits(),
            Self::Slot(calls) => calls.limits,
        }
    }

    pub(super) fn now(&self) -> Millis {
        match self {
            Self::Service(caller) => caller.front.now(),
            Self::Slot(calls) => calls.now,
        }
    }

    /// A random number that is constant for one command.
    pub(super) fn seed(&self) -> u64 {
        match self {
            Self::Service(caller) => xxh3_64(caller.context.id.0.as_bytes()),
            Self::Slot(calls) => calls.seed,
        }
    }

    pub(super) fn session(&self) -> Option<&'a KeptSession> {
        self.caller().ok()?.session
    }

    pub(super) fn support(&self, place: &Place) -> Support {
        match self {
            Self::Service(caller) => Support::of(caller.front, &place.table, place.level),
            Self::Slot(_) => Support::Requests,
        }
    }

    pub(super) fn slot_of(&self, key: &Bytes) -> SlotId {
        match self {
            Self::Service(caller) => SlotId::of(caller.front, key),
            Self::Slot(_) => SlotId::Key(key.clone()),
        }
    }

    /// The same target for reads that a key version is to guard; see [`Caller::is_pinned`].
    pub(super) fn pinned(&self) -> Self {
        match *self {
            Self::Service(caller) => Self::Service(Caller { is_pinned: true, ..caller }),
            slot @ Self::Slot(_) => slot,
        }
    }

    pub(super) fn is_pinned(&self) -> bool {
        matches!(self, Self::Service(Caller { is_pinned: true, .. }))
    }

    /// Runs one request.
    pub(super) async fn call(&self, request: Request) -> Result<Outcome, RequestError> {
        let caller = match self {
            Self::Service(caller) => caller,
            Self::Slot(calls) => return Box::pin(calls.call(request)).await,
        };
        if caller.is_pinned
            && let Some((place, key)) = single_read(&request)
        {
            match (self.support(&place), &request) {
                (Support::Programs, _) | (Support::Versions, Request::Get(_)) => {
                    return Box::pin(self.read_in_transaction(&place, key, request)).await;
                }
                // A transaction on such a table reads only with a plain get.
                (Support::Versions, Request::MultiGet(many)) => {
                    let (table, consistency) = (place.table.clone(), place.level);
                    let with_context = many.with_context;
                    let get =
                        Request::Get(Get { table, key: key.clone(), consistency, with_context });
                    return match Box::pin(self.read_in_transaction(&place, key, get)).await? {
                        Outcome::Got(got) => Ok(Outcome::MultiGot(vec![Ok(got)])),
                        _ => Err(no_outcome()),
                    };
                }
                _ => {}
            }
        }
        let is_pop = matches!(&request, Request::Change(change) if change.pop.is_some());
        caller.popping(is_pop).call(request).await
    }

    /// Runs one list command.
    pub(super) async fn list(
        &self,
        place: &Place,
        command: ListCommand,
    ) -> Result<ListOutcome, RequestError> {
        match self {
            Self::Service(caller) => {
                let caller = caller.popping(matches!(command.operation, ListOperation::Pop { .. }));
                let transaction = command.into_transaction(place.table.clone(), place.level);
                Box::pin(caller.transact(transaction)).await?.try_into()
            }
            Self::Slot(calls) => Box::pin(calls.list(command)).await,
        }
    }

    async fn read_in_transaction(
        &self,
        place: &Place,
        key: Bytes,
        request: Request,
    ) -> Result<Outcome, RequestError> {
        let mut transaction = place.transaction(vec![key], Program::Requests(vec![request]));
        transaction.read_only = true;
        match self.transact(transaction).await?.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop().ok_or_else(no_outcome),
            _ => Err(no_outcome()),
        }
    }

    fn caller(&self) -> Result<&Caller<'a>, RequestError> {
        match self {
            Self::Service(caller) => Ok(caller),
            Self::Slot(_) => {
                let why = "transactions cannot be nested".to_owned();
                Err(RequestError::InvalidArgument { what: "transaction", why })
            }
        }
    }

    /// Runs one transaction. If its keys have no upgraded replica, requests that depend on no key
    /// version run one by one.
    pub(super) async fn transact(
        &self,
        transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let (caller, level) = (self.caller()?, transaction.consistency);
        let uses_versions = transaction.with_versions || !transaction.watched.is_empty();
        let requests = match &transaction.program {
            Program::Requests(requests) if !uses_versions => Some(requests.clone()),
            _ => None,
        };
        let requests = match (caller.transact(transaction).await, requests) {
            (Err(error), Some(requests)) if error.is_not_upgraded() => requests,
            (result, _) => return result,
        };
        let (mut outcomes, mut has_written) = (Vec::with_capacity(requests.len()), false);
        for request in requests {
            let writes = is_write(&request);
            match Box::pin(caller.call(request)).await {
                Ok(outcome) => outcomes.push(outcome),
                Err(error) if has_written => {
                    let (acks, why) = (Vec::new(), error.to_string());
                    return Err(RequestError::Failed { level, acks, why, write: true });
                }
                Err(error) => return Err(error),
            }
            has_written |= writes;
        }
        let results = Some(Results::Outcomes(outcomes));
        Ok(TransactionOutcome { results, ..TransactionOutcome::default() })
    }

    /// Runs transactions on several slots, all or none.
    pub(super) async fn transact_all(
        &self,
        mut parts: Vec<Transaction>,
    ) -> Result<Vec<TransactionOutcome>, RequestError> {
        let Caller { front, principal, context, session, .. } = *self.caller()?;
        let Some(session) = session else {
            return front.transact_all(principal, context, parts).await;
        };
        let call = |tokens: Vec<Bytes>| async move {
            parts.iter_mut().for_each(|part| part.session = Some(tokens.clone()));
            let outcomes = front.transact_all(principal, context, parts).await?;
            // The service returns one token for all parts.
            let token = outcomes.iter().rev().find_map(|outcome| outcome.session.clone());
            Ok((outcomes, token))
        };
        Box::pin(session.around(call)).await
    }

    /// Pauses before an optimistic command starts again, or gives up.
    pub(super) async fn back_off(&self, attempts: &mut u64) -> Result<(), CommandError> {
        *attempts += 1;
        if *attempts >= MAX_ATTEMPTS || matches!(self, Self::Slot(_)) {
            let limit = usize::try_from(MAX_ATTEMPTS).unwrap_or(usize::MAX);
            let queue = "attempts to change a value";
            return Err(RequestError::Overloaded { queue, limit }.into());
        }
        let random = xxh3_64_with_seed(&attempts.to_be_bytes(), self.seed());
        let pause = random % (*attempts * 2 - 1).min(MAX_BACKOFF_MS);
        if pause > 0 {
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        Ok(())
    }
}

/// The place and key of a request that reads exactly one key.
fn single_read(request: &Request) -> Option<(Place, Bytes)> {
    let (table, level, key) = match request {
        Request::Get(get) => (&get.table, get.consistency, &get.key),
        Request::ReadKey(read) => (&read.table, read.consistency, &read.key),
        Request::MultiGet(get) if get.keys.len() == 1 => {
            (&get.table, get.consistency, get.keys.first()?)
        }
        _ => return None,
    };
    Some((Place::of(table, level), key.clone()))
}

fn no_outcome() -> RequestError {
    let why = "the replica returned no outcome for the read".to_owned();
    RequestError::InvalidArgument { what: "transaction", why }
}
