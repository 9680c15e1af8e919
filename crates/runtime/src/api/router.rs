//! Admits requests and routes them to the data API or the admin API.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_base::boxed::pin_with;
use meridian_service::{
    CallContext, Effect, InSession, Outcome, Request, RequestError, SessionOutcome, Transaction,
    TransactionOutcome,
};
use meridian_types::WriteId;

use super::admin::{
    Diagnostics, FunctionAdmin, HotSpots, LayoutAdmin, RepairAdmin, Schema, Status,
};
use super::data::{MultiKey, Reads, Resolver, Scans, TypedWrites, Writes, scope_of};
use crate::cluster::ClusterView;
use crate::coordinate::{MaybeSession, OpenSession};
use crate::env::{Env, millis};
use crate::load::{Budget, Forwarded, Load};

/// The first backoff after a request meets unknown owners, in milliseconds: a few local round
/// trips. It doubles.
pub(super) const OWNERS_PAUSE_MS: u64 = 5;

/// Admits a request and passes it to the component that serves it.
pub(crate) struct Router {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    load: Arc<Load>,
    resolver: Arc<Resolver>,
    reads: Arc<Reads>,
    typed_writes: Arc<TypedWrites>,
    writes: Arc<Writes>,
    scans: Arc<Scans>,
    multi_key: Arc<MultiKey>,
    status: Arc<Status>,
    schema: Arc<Schema>,
    function_admin: Arc<FunctionAdmin>,
    hot_spots: Arc<HotSpots>,
    layout_admin: Arc<LayoutAdmin>,
    repair_admin: Arc<RepairAdmin>,
    diagnostics: Arc<Diagnostics>,
}

impl Router {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        load: Arc<Load>,
        resolver: Arc<Resolver>,
        reads: Arc<Reads>,
        typed_writes: Arc<TypedWrites>,
        writes: Arc<Writes>,
        scans: Arc<Scans>,
        multi_key: Arc<MultiKey>,
        status: Arc<Status>,
        schema: Arc<Schema>,
        function_admin: Arc<FunctionAdmin>,
        hot_spots: Arc<HotSpots>,
        layout_admin: Arc<LayoutAdmin>,
        repair_admin: Arc<RepairAdmin>,
        diagnostics: Arc<Diagnostics>,
    ) -> Self {
        Self {
            env,
            cluster,
            load,
            resolver,
            reads,
            typed_writes,
            writes,
            scans,
            multi_key,
            status,
            schema,
            function_admin,
            hot_spots,
            layout_admin,
            repair_admin,
            diagnostics,
        }
    }

    /// Serves an admitted request, as part of a session if there is one.
    async fn serve_part(
        self: &Arc<Self>,
        context: CallContext,
        request: Request,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        match request {
            Request::Get(get) if scope_of(get.consistency).is_some() => {
                self.reads.serve_serial(&context, Request::Get(get), forwarded, session).await
            }
            Request::Get(get) => self.reads.get(&context, get, session).await.map(Outcome::Got),
            Request::Put(put) => self.writes.put(&context, put, forwarded, session).await,
            Request::Delete(delete) => {
                self.writes.delete(&context, delete, forwarded, session).await
            }
            Request::Touch(touch) => self.writes.touch(&context, touch, forwarded, session).await,
            Request::MultiGet(gets) => {
                Box::pin(self.multi_key.multi_get(&context, gets, session)).await
            }
            Request::Batch(batch) => Box::pin(self.multi_key.batch(&context, batch, session)).await,
            Request::AtomicBatch(batch) => {
                Box::pin(self.multi_key.atomic_batch(&context, batch, session)).await
            }
            Request::Change(change) => {
                let done =
                    pin_with(|| self.typed_writes.change(&context, change, forwarded, session));
                done.await.map(Outcome::Changed)
            }
            Request::ReadKey(read) => {
                pin_with(|| self.reads.read_key(&context, read, session)).await.map(Outcome::Key)
            }
            Request::Scan(scan) => Box::pin(self.scans.scan(&context, scan, session)).await,
            Request::InSession(inside) => self.in_session(context, inside, forwarded).await,
            Request::Replicas(get) => Box::pin(self.repair_admin.replicas(&context, get)).await,
            Request::CreateKeyspace(create) => {
                Box::pin(self.schema.create_keyspace(&context, create)).await
            }
            Request::CreateTable(create) => {
                Box::pin(self.schema.create_table(&context, create)).await
            }
            Request::ChangeTable(change) => {
                Box::pin(self.schema.change_table(&context, change)).await
            }
            Request::DescribeTable(name) => self.schema.describe_table(&name),
            Request::ListTables => Ok(self.schema.list_tables()),
            Request::Cluster => Ok(self.status.describe_cluster()),
            Request::AcceptLoss(accept) => Box::pin(self.repair_admin.accept_loss(accept)).await,
            Request::Verify(verify) => Box::pin(self.repair_admin.verify(&context, verify)).await,
            Request::Hot(hot) => Box::pin(self.hot_spots.hot(&context, hot)).await,
            Request::ChangeLayout(change) => {
                Box::pin(self.layout_admin.change_layout(&context, change)).await
            }
            Request::MergeFunctions(functions) => {
                Box::pin(self.function_admin.merge_functions(&context, functions)).await
            }
            Request::Diagnose(diagnose) => {
                Box::pin(self.diagnostics.diagnose(&context, diagnose)).await
            }
        }
    }

    /// Serves a request, or refuses it without any work if it cannot finish in time. Admin requests
    /// are always admitted, because operators need them on an overloaded node.
    pub(crate) async fn admit_and_serve(
        self: &Arc<Self>,
        mut context: CallContext,
        request: Request,
        forwarded: Forwarded,
    ) -> Result<Outcome, RequestError> {
        let mut _permit = None;
        if request.is_of_data() {
            _permit = Some(self.load.admit(&context, &request)?);
            if !self.env.clock().is_confirmed() {
                context = Box::pin(self.load.await_clock(&context, forwarded)).await?;
            }
            if self.cluster.catalog().has_changed || !self.cluster.is_informed() {
                return pin_with(|| self.serve_again(context, request, forwarded)).await;
            }
        }
        self.serve_part(context, request, forwarded, None).await
    }

    /// Retries a request that met unknown owners. By then this node has learned them, or asks all
    /// candidates.
    async fn serve_again(
        self: &Arc<Self>,
        context: CallContext,
        mut request: Request,
        forwarded: Forwarded,
    ) -> Result<Outcome, RequestError> {
        // A write ID lets a retry find the dot of the first attempt.
        if let Some(write_id) = write_id_of(&mut request) {
            write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        }
        let budget = Budget::new(&context, self.env.now());
        let (mut pause, mut unsure) = (OWNERS_PAUSE_MS, None);
        loop {
            let left = budget.left(self.env.now());
            let result = self.serve_part(left, request.clone(), forwarded, None).await;
            let stale = match &result {
                Err(RequestError::OwnersChanged { write, .. }) => !write || may_be_named(&request),
                _ => false,
            };
            if !stale || millis(budget.left(self.env.now()).timeout) <= pause {
                // The last attempt had no effect, but an earlier one may have.
                return result.map_err(|error| match error.effect() {
                    Effect::NotApplied => unsure.unwrap_or(error),
                    _ => error,
                });
            }
            unsure = unsure.or(result.err().filter(|error| error.effect() != Effect::NotApplied));
            self.env.pause(pause).await;
            pause *= 2;
        }
    }

    /// Admits and serves a transaction across slots. Its first part carries the session's tokens.
    pub(crate) async fn transact_all(
        &self,
        mut context: CallContext,
        mut parts: Vec<Transaction>,
    ) -> Result<Vec<TransactionOutcome>, RequestError> {
        let keys = parts.iter().map(|part| part.keys.len()).sum();
        let bytes = parts.iter().map(Transaction::bytes).sum();
        let _permit = self.load.admit_sized(&context, keys, bytes)?;
        if !self.env.clock().is_confirmed() {
            context = Box::pin(self.load.await_clock(&context, Forwarded::No)).await?;
        }
        let budget = Budget::new(&context, self.env.now());
        while !self.cluster.is_informed() && !budget.left(self.env.now()).timeout.is_zero() {
            self.env.pause(OWNERS_PAUSE_MS).await;
        }
        let tokens = parts.first_mut().and_then(|part| part.session.take());
        parts.iter_mut().for_each(|part| part.session = None);
        tokens.as_deref().map(check_tokens).transpose()?;
        let key = self.resolver.token_key();
        let open = |tokens: Vec<Bytes>| OpenSession::open(key, &tokens, &self.env);
        let session = tokens.map(open).transpose()?;
        let left = budget.left(self.env.now());
        let mut outcomes = self.multi_key.transact_all(&left, parts, session.as_ref()).await?;
        if let Some(last) = outcomes.last_mut() {
            last.session = session.map(|session| session.seal(key));
        }
        Ok(outcomes)
    }

    /// Serves a request as part of a session.
    fn in_session<'a>(
        self: &'a Arc<Self>,
        context: CallContext,
        inside: InSession,
        forwarded: Forwarded,
    ) -> BoxFuture<'a, Result<Outcome, RequestError>> {
        Box::pin(async move {
            let InSession { tokens, request } = inside;
            check_session(&tokens, &request)?;
            let open = OpenSession::open(self.resolver.token_key(), &tokens, &self.env)?;
            let outcome = self.serve_part(context, *request, forwarded, Some(&open)).await?;
            let token = open.seal(self.resolver.token_key());
            Ok(Outcome::InSession(SessionOutcome { token, outcome: Box::new(outcome) }))
        })
    }
}

/// The write ID field of a single-key write.
fn write_id_of(request: &mut Request) -> Option<&mut Option<WriteId>> {
    match request {
        Request::Put(put) => Some(&mut put.item.write_id),
        Request::Delete(delete) => Some(&mut delete.write_id),
        Request::Change(change) => Some(&mut change.write_id),
        Request::InSession(inside) => write_id_of(&mut inside.request),
        _ => None,
    }
}

/// Whether a retry can find the first attempt's result by its write ID. A retried pop would take
/// other members.
fn may_be_named(request: &Request) -> bool {
    match request {
        Request::Change(change) => change.pop.is_none(),
        Request::InSession(inside) => may_be_named(&inside.request),
        _ => true,
    }
}

fn check_session(tokens: &[Bytes], request: &Request) -> Result<(), RequestError> {
    check_tokens(tokens)?;
    if request.may_be_in_session() {
        return Ok(());
    }
    let why = "only key reads, writes and scans can be part of a session".to_owned();
    Err(RequestError::InvalidArgument { what: "session", why })
}

pub(super) fn check_tokens(tokens: &[Bytes]) -> Result<(), RequestError> {
    if tokens.len() <= InSession::MAX_TOKENS {
        return Ok(());
    }
    let why = format!("{} tokens; at most {} are allowed", tokens.len(), InSession::MAX_TOKENS);
    Err(RequestError::InvalidArgument { what: "session", why })
}
