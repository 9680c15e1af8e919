//! Dispatches the operations of `proto/meridian/v1/operations.proto` to their handlers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_service::pool::Pool;
use meridian_service::{AdminCall, AdminServing, CallContext, RequestError};
use meridian_wire::operations::{self, AdminOperation, NAMES};
use tokio::sync::{Semaphore, oneshot};

use crate::cluster::ClusterView;
use crate::env::{Env, invalid, millis};
use crate::net::{Rpc, operation_failed};

/// How many calls of one operation run on a node at a time. Each operation has its own pool, so
/// one that waits, such as `AwaitReplication`, holds nothing that another needs.
const MAX_RUNNING: usize = 16;

/// How many calls wait for the response of another node.
const MAX_RELAYED: usize = 1_024;

/// More calls than all pools together admit.
const ALL_CALLS: u16 = u16::MAX;

/// The maximum request size of a bulk operation: the largest value in base64, with its key.
const MAX_BULK_BYTES: usize = 12 << 20;

/// The operations that change replicated state outside the request path and the catalog.
const REPLICATED_WRITES: [&str; 9] = [
    operations::ImportDiscardedRequest::NAME,
    operations::ImportRowsRequest::NAME,
    operations::ImportUsersRequest::NAME,
    operations::CreateUserRequest::NAME,
    operations::AlterUserRequest::NAME,
    operations::LimitUserRequest::NAME,
    operations::DropUserRequest::NAME,
    operations::CreateTokenRequest::NAME,
    operations::RevokeTokenRequest::NAME,
];

struct Handler {
    read_only: bool,
    /// Whether the operation carries table data, in large and frequent requests.
    is_bulk: bool,
    slots: Pool,
    run: Box<dyn Fn(CallContext, Bytes) -> AdminServing<'static> + Send + Sync>,
}

/// The handler of each operation, by name.
#[derive(Default)]
pub(crate) struct Handlers(BTreeMap<&'static str, Handler>);

impl Handlers {
    /// Registers a method of `component` for the operation whose request it takes.
    pub(crate) fn with<C, O, F>(
        mut self,
        component: &Arc<C>,
        method: fn(Arc<C>, CallContext, O) -> F,
    ) -> Self
    where
        C: Send + Sync + 'static,
        O: AdminOperation,
        F: Future<Output = Result<O::Response, RequestError>> + Send + 'static,
    {
        let component = Arc::clone(component);
        let run = move |context, request| -> AdminServing<'static> {
            let component = Arc::clone(&component);
            Box::pin(async move {
                let response = method(component, context, O::decode_request(request)?).await?;
                Ok(O::encode_response(&response))
            })
        };
        let slots = Pool::new("admin operations", MAX_RUNNING);
        let handler =
            Handler { read_only: O::READ_ONLY, is_bulk: false, slots, run: Box::new(run) };
        self.0.insert(O::NAME, handler);
        self
    }

    /// As [`Self::with`], for an operation that carries table data. Its requests may be larger, and
    /// only its failures are logged.
    pub(crate) fn with_bulk<C, O, F>(
        self,
        component: &Arc<C>,
        method: fn(Arc<C>, CallContext, O) -> F,
    ) -> Self
    where
        C: Send + Sync + 'static,
        O: AdminOperation,
        F: Future<Output = Result<O::Response, RequestError>> + Send + 'static,
    {
        let mut handlers = self.with(component, method);
        handlers.0.entry(O::NAME).and_modify(|handler| handler.is_bulk = true);
        handlers
    }
}

/// Applies the limits and the deadline of an operation, and runs it here or on the node it names.
pub(crate) struct Operations {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    handlers: Handlers,
    relayed: Pool,
    /// Lets [`Self::drain`] wait for the running handlers.
    running: Arc<Semaphore>,
}

impl Operations {
    pub(crate) fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        handlers: Handlers,
    ) -> Self {
        for name in NAMES {
            debug_assert!(handlers.0.contains_key(name), "{name} has no registered handler");
        }
        let relayed = Pool::new("admin operations for other nodes", MAX_RELAYED);
        let running = Arc::new(Semaphore::new(ALL_CALLS.into()));
        Self { env, cluster, rpc, handlers, relayed, running }
    }

    /// Serves a call from a client or a peer. Admission control does not apply, because operators
    /// need these operations on an overloaded node.
    pub(crate) async fn call(
        &self,
        mut context: CallContext,
        call: AdminCall,
    ) -> Result<Bytes, RequestError> {
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let handler = self.handlers.0.get(call.operation.as_str());
        let is_bulk = handler.is_some_and(|handler| handler.is_bulk);
        let limit = if is_bulk { MAX_BULK_BYTES } else { AdminCall::MAX_REQUEST_BYTES };
        let bytes = call.request.len();
        if bytes > limit {
            return Err(invalid("request", format!("{bytes} bytes; at most {limit} are allowed")));
        }
        let me = self.cluster.own_name();
        let handler = handler.ok_or_else(|| call.unsupported(me))?;
        context.timeout = context.timeout.min(self.env.options().max_timeout);
        let Some(name) = call.node.as_deref().filter(|name| *name != me) else {
            return self.run_here(context, handler, call).await;
        };
        let Some(node) = self.cluster.topology().node_named(name) else {
            return Err(invalid("node", format!("the cluster has no node `{name}`")));
        };
        let _slot = self.rpc.in_flight().exempt(self.relayed.try_claim(call.holder, 1)?);
        self.rpc.forward_operation(&context, node.id, &call, handler.read_only).await
    }

    /// Runs the handler in its own task, so that a timeout or a disconnect cannot stop it halfway.
    async fn run_here(
        &self,
        context: CallContext,
        handler: &Handler,
        call: AdminCall,
    ) -> Result<Bytes, RequestError> {
        if REPLICATED_WRITES.contains(&call.operation.as_str()) {
            self.cluster.check_member()?;
        }
        let slot = handler.slots.try_claim(call.holder, 1)?;
        let Ok(permit) = Arc::clone(&self.running).try_acquire_owned() else {
            return Err(RequestError::Stopping);
        };
        let AdminCall { operation, request, .. } = call;
        let (sender, result) = oneshot::channel();
        let (running, read_only) = ((handler.run)(context, request), handler.read_only);
        let (name, is_bulk) = (operation.clone(), handler.is_bulk);
        self.env.host().spawn(Box::pin(async move {
            let result = running.await;
            if !read_only && (!is_bulk || result.is_err()) {
                let error = result.as_ref().err().map(tracing::field::display);
                let request_id = context.id;
                tracing::info!(operation = name, %request_id, error, "admin operation ended");
            }
            drop((slot, permit));
            // The caller may have stopped waiting.
            drop(sender.send(result));
        }));
        let deadline = self.env.now().plus(millis(context.timeout));
        let why = tokio::select! {
            biased;
            result = result => match result {
                Ok(result) => return result,
                Err(_dropped) => "was aborted by a shutdown or a panic",
            },
            () = self.env.sleep(deadline) => "exceeded the timeout and continues in the background",
        };
        let node = self.cluster.own_name();
        Err(operation_failed(format!("{operation} on {node} {why}"), !read_only))
    }

    /// Waits for the running handlers and admits no more, so that none outlives the store.
    pub(crate) async fn drain(&self) {
        let all = self.running.acquire_many(ALL_CALLS.into()).await;
        self.running.close();
        drop(all);
    }
}
