//! The only way from a command to the service. It records whether the command has written, so that
//! no later step can fail as `not_applied`.

use std::borrow::Cow;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use meridian_auth::Permission;
use meridian_front::access::Principal;
use meridian_front::token::{parse_session, session_text};
use meridian_front::{Front, LaterPage, apart, in_session};
use meridian_service::{
    CallContext, Effect, InSession, ListCommand, ListOperation, Outcome, Program, Request,
    RequestError, Results, Reviser, SessionTokens, Transaction, TransactionOutcome,
};
use meridian_types::{ConsistencyLevel, TableName};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::request::{has_effect, is_write, may_have_written};
use crate::codec::args::RawCommand;
use crate::codec::error::{CommandError, Replied};
use crate::codec::reply::Reply;

/// The shortest timeout of a pop. A pop that times out may have removed elements that nobody
/// receives, and a Redis client has no write ID with which to ask for them again.
/// A trim gets it too, because it may read its whole key.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(20);

/// What each key adds to the timeout of a transaction across slots. The request timeout is meant
/// for one command, and a Redis client cannot choose another.
const TIME_PER_KEY: Duration = Duration::from_millis(2);

/// The tokens of a connection's `SESSION`, which its running commands share.
#[derive(Debug)]
pub(crate) struct CausalSession {
    tokens: Mutex<SessionTokens>,
    /// Limits concurrent requests to the number of tokens that one request can carry.
    permits: Semaphore,
}

impl CausalSession {
    fn of(tokens: Vec<Bytes>) -> Arc<Self> {
        let (tokens, permits) = (SessionTokens::new(tokens), Semaphore::new(InSession::MAX_TOKENS));
        Arc::new(Self { tokens: Mutex::new(tokens), permits })
    }

    pub(crate) fn begin() -> Arc<Self> {
        Self::of(Vec::new())
    }

    /// Continues a session from any protocol.
    pub(crate) fn resume(text: &[u8]) -> Result<Arc<Self>, RequestError> {
        let tokens = parse_session(text)?;
        let most = InSession::MAX_TOKENS;
        if tokens.len() > most {
            let why = format!("{} tokens; at most {most} are allowed", tokens.len());
            return Err(RequestError::InvalidArgument { what: "session", why });
        }
        Ok(Self::of(tokens))
    }

    /// The text with which a client can resume the session.
    pub(crate) fn text(&self) -> String {
        session_text(&self.tokens.lock().to_send())
    }

    /// Makes one call with the session's tokens and keeps the token that it returns.
    async fn around<T, F>(&self, call: impl FnOnce(Vec<Bytes>) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<(T, Option<Bytes>), RequestError>>,
    {
        // The semaphore is never closed, so this only waits for earlier calls.
        let _permits = self.permits.acquire().await;
        let sent = self.tokens.lock().to_send();
        let (outcome, token) = call(sent.clone()).await?;
        if let Some(token) = token {
            self.tokens.lock().answered(&sent, token);
        }
        Ok(outcome)
    }
}

/// The service, as one command calls it.
pub(crate) struct Caller<'a> {
    pub(crate) front: &'a Front,
    pub(crate) principal: &'a Principal,
    pub(crate) context: CallContext,
    pub(crate) session: Option<&'a CausalSession>,
    has_written: AtomicBool,
    /// A rate limit must not stop a command between two of its requests.
    metered: OnceLock<Option<Arc<Principal>>>,
}

impl<'a> Caller<'a> {
    pub(crate) fn new(
        front: &'a Front,
        principal: &'a Principal,
        context: CallContext,
        session: Option<&'a CausalSession>,
    ) -> Self {
        Self {
            front,
            principal,
            context,
            session,
            has_written: AtomicBool::new(false),
            metered: OnceLock::new(),
        }
    }

    /// A caller for a command of a `MULTI` block that runs by itself.
    pub(crate) fn for_next_command(&self) -> Self {
        Self {
            metered: self.metered().cloned().into(),
            ..Self::new(self.front, self.principal, self.context, self.session)
        }
    }

    /// Ends the command. After a write, every error has the effect `unknown`.
    pub(crate) fn finish(self, level: ConsistencyLevel, replied: Replied) -> Reply {
        let error = match replied {
            Ok(reply) => return reply,
            Err(error) => error,
        };
        if !self.has_written.into_inner() || error.effect() == Effect::Unknown {
            return error.into();
        }
        let why = format!("the command wrote, but a later step failed ({})", error.into_request());
        CommandError::from(RequestError::Failed { level, acks: Vec::new(), why, write: true })
            .into()
    }

    /// Ends one command of a batch with the result of its only request.
    pub(crate) fn reply_to(
        &self,
        level: ConsistencyLevel,
        (writes, result): (bool, Result<Outcome, RequestError>),
        reply: impl FnOnce(Result<Outcome, RequestError>) -> Replied,
    ) -> Reply {
        let own = self.for_next_command();
        own.record(writes, &result, has_effect);
        own.finish(level, reply(result))
    }

    fn record<T>(
        &self,
        writes: bool,
        result: &Result<T, RequestError>,
        wrote: impl FnOnce(&T) -> bool,
    ) {
        if writes && may_have_written(result, wrote) {
            self.has_written.store(true, Ordering::Relaxed);
        }
    }

    fn metered(&self) -> Option<&Arc<Principal>> {
        self.metered
            .get_or_init(|| self.front.limiter().for_command(self.principal).map(Arc::new))
            .as_ref()
    }

    /// Makes a later page of a scan wait for the rate limit. Returns the empty page if it must wait longer.
    pub(crate) async fn defer_page(
        &self,
        table: &TableName,
        command: &RawCommand,
    ) -> Option<Reply> {
        let (caller, cursor) = (self.metered()?, &later_cursor(command)?);
        // The connection keeps the tokens of its session.
        let (page, mut context) =
            (LaterPage { caller, table, cursor, session: None }, self.context);
        let empty = Box::pin(page.defer(self.front, &mut context)).await?;
        Some(Reply::Array(vec![Reply::Bulk(empty.next), Reply::Array(Vec::new())]))
    }

    /// A command that has written keeps its rights, so that it can complete or undo the write.
    pub(crate) fn rights(&self) -> Cow<'_, Principal> {
        let principal = self.metered().map_or(self.principal, Arc::as_ref);
        match self.has_written.load(Ordering::Relaxed) {
            true => Cow::Owned(principal.frozen()),
            false => Cow::Borrowed(principal),
        }
    }

    pub(crate) fn authorize(&self, permission: Permission<'_>) -> Result<(), RequestError> {
        self.front.authorize(&self.rights(), permission)
    }

    fn context_for(&self, is_patient: bool) -> CallContext {
        match is_patient {
            true => {
                CallContext { timeout: self.context.timeout.max(PATIENT_TIMEOUT), ..self.context }
            }
            false => self.context,
        }
    }

    pub(crate) async fn call(&self, request: Box<Request>) -> Result<Outcome, RequestError> {
        let is_patient = matches!(&*request, Request::Change(change) if change.pop.is_some());
        let (context, rights, writes) =
            (self.context_for(is_patient), &*self.rights(), is_write(&request));
        let result = match self.session {
            Some(session) if request.may_be_in_session() => {
                let call = |tokens| async move {
                    let request = in_session(Some(tokens), *request);
                    self.front.call(rights, context, request).await.map(apart)
                };
                Box::pin(session.around(call)).await
            }
            _ => self.front.call(rights, context, request).await,
        };
        self.record(writes, &result, has_effect);
        result
    }

    pub(crate) async fn transact(
        &self,
        transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let is_patient = matches!(
            &transaction.program,
            Program::List(ListCommand {
                operation: ListOperation::Pop { .. } | ListOperation::Trim { .. },
                ..
            })
        );
        self.transact_with(transaction, is_patient, has_committed).await
    }

    /// Runs a transaction. `wrote` tells from its outcome whether it has changed data.
    pub(crate) async fn transact_with(
        &self,
        mut transaction: Transaction,
        is_patient: bool,
        wrote: fn(&TransactionOutcome) -> bool,
    ) -> Result<TransactionOutcome, RequestError> {
        let (context, rights, writes) =
            (self.context_for(is_patient), &*self.rights(), !transaction.read_only);
        let result = match self.session {
            Some(session) => {
                let call = |tokens| async move {
                    transaction.session = Some(tokens);
                    let mut outcome = self.front.transact(rights, context, transaction).await?;
                    let next = outcome.session.take();
                    Ok((outcome, next))
                };
                Box::pin(session.around(call)).await
            }
            None => self.front.transact(rights, context, transaction).await,
        };
        self.record(writes, &result, wrote);
        result
    }

    /// Runs writing transactions on several slots, all or none.
    pub(crate) async fn transact_all(
        &self,
        parts: Vec<Transaction>,
    ) -> Result<Vec<TransactionOutcome>, RequestError> {
        let keys: usize = parts.iter().map(|part| part.keys.len()).sum();
        let timeout = self.context.timeout + TIME_PER_KEY * u32::try_from(keys).unwrap_or(u32::MAX);
        self.transact_revising(CallContext { timeout, ..self.context }, parts, None).await
    }

    /// As [`Self::transact_all`], with a timeout of its own and someone who may replace the parts.
    pub(crate) async fn transact_revising(
        &self,
        context: CallContext,
        mut parts: Vec<Transaction>,
        reviser: Option<&dyn Reviser>,
    ) -> Result<Vec<TransactionOutcome>, RequestError> {
        let rights = &*self.rights();
        let result = match self.session {
            Some(session) => {
                let call = |tokens: Vec<Bytes>| async move {
                    parts.iter_mut().for_each(|part| part.session = Some(tokens.clone()));
                    let outcomes = self.front.transact_all(rights, context, parts, reviser).await?;
                    // The service returns one token for all parts.
                    let next = outcomes.iter().rev().find_map(|outcome| outcome.session.clone());
                    Ok((outcomes, next))
                };
                Box::pin(session.around(call)).await
            }
            None => self.front.transact_all(rights, context, parts, reviser).await,
        };
        self.record(true, &result, |outcomes| outcomes.iter().any(has_committed));
        result
    }
}

/// The cursor of a command that continues a scan.
fn later_cursor(command: &RawCommand) -> Option<Bytes> {
    let positions = [("SCAN", 1), ("HSCAN", 2), ("SSCAN", 2), ("ZSCAN", 2)];
    let (_, at) = positions.into_iter().find(|(name, _)| command.is(name))?;
    command.to_words().into_iter().nth(at).filter(|cursor| cursor != "0")
}

pub(super) fn has_committed(outcome: &TransactionOutcome) -> bool {
    match &outcome.results {
        Some(Results::List(list)) => list.changed > 0,
        results => results.is_some(),
    }
}
