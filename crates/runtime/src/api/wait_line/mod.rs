//! Wait lines: the order in which blocked clients may pop from a key (ADR 0062).
//!
//! - `lines`: the places of each key's waiters.
//! - `host`: answers waiters on the replica that leads the key.
//! - This file: follows that replica on behalf of one client.

mod host;
mod lines;

use std::sync::Arc;
use std::time::Duration;

use meridian_service::pool::{Holder, Permit, Pool};
use meridian_service::{AdminCall, CallContext, KeyWait, RequestError, Waiter, Waiting, Watching};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, NodeId};
use meridian_wire::replica::PeerCall;
use meridian_wire::v1::wait_line_request::Step;
use meridian_wire::v1::{WaitLineRequest, WaitLineResponse};
use prost::Message;

pub(crate) use self::host::WaitLineHost;
use crate::cluster::ClusterView;
use crate::env::Env;
use crate::net::{Rpc, operation_failed};
use crate::write::LeaderRouter;

/// The maximum number of waiters on one node. A client counts once for each of its keys.
const MAX_WAITERS: usize = 65_536;

/// The maximum number of waits that are open at other nodes. Further waiters take turns.
const MAX_REMOTE_WAITS: usize = 4_096;

/// How long a replica may take for a request, besides the wait for a turn.
const CALL_TIMEOUT_MS: u64 = 2_000;

/// The interval at which a waiter tries its pop while no replica keeps the line.
const UNORDERED_MS: u64 = 200;

/// Creates waiters, and carries their requests to the replicas.
pub(crate) struct WaitLines {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    leaders: Arc<LeaderRouter>,
    host: Arc<WaitLineHost>,
    waiters: Pool,
    remote_waits: Pool,
}

impl WaitLines {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        leaders: Arc<LeaderRouter>,
        host: Arc<WaitLineHost>,
    ) -> Self {
        let waiters = Pool::new("keys that blocked clients wait for", MAX_WAITERS);
        let remote_waits = Pool::new("waits at other nodes", MAX_REMOTE_WAITS);
        Self { env, store, cluster, rpc, leaders, host, waiters, remote_waits }
    }

    pub(crate) fn waiter(self: &Arc<Self>, context: CallContext, wait: KeyWait) -> Box<dyn Waiter> {
        Box::new(LineWaiter {
            lines: Arc::clone(self),
            context,
            wait,
            id: self.env.random(),
            position: self.env.wall().0.saturating_mul(1_000),
            place_at: None,
            permit: None,
        })
    }

    /// The replicas that may keep a key's line, in the order in which they would lead its pops.
    fn hosts(&self, wait: &KeyWait) -> Vec<NodeId> {
        let Ok(table) = self.cluster.table(&wait.table) else { return Vec::new() };
        let vnode = self.store.vnode_of(&wait.key);
        let nodes = self.leaders.candidates((&table, vnode, ConsistencyLevel::One));
        nodes.unwrap_or_default().into_vec()
    }

    async fn ask(
        &self,
        context: CallContext,
        holder: Holder,
        node: NodeId,
        request: WaitLineRequest,
    ) -> Result<WaitLineResponse, RequestError> {
        if node == self.env.id() {
            return self.host.begin(holder, &request)?.await;
        }
        let (_permit, timeout) = match request.step() {
            Step::Wait => {
                let permit = self.remote_waits.claim(holder, 1).await;
                (Some(self.rpc.in_flight().exempt(permit)), host::POLL_MS + CALL_TIMEOUT_MS)
            }
            Step::Join | Step::Leave => (None, CALL_TIMEOUT_MS),
        };
        let context = CallContext { timeout: Duration::from_millis(timeout), ..context };
        let mut call = AdminCall::from(PeerCall::WaitLine(request));
        call.holder = holder;
        let impaired = self.cluster.impaired();
        let response = tokio::select! {
            biased;
            response = self.rpc.forward_operation(&context, node, &call, true) => response?,
            () = impaired.until_slow(node), if !impaired.contains(node) => {
                return Err(operation_failed("the replica is impaired".to_owned(), false));
            }
        };
        WaitLineResponse::decode(response).map_err(|_malformed| self.rpc.unexpected_reply(node))
    }
}

struct LineWaiter {
    lines: Arc<WaitLines>,
    context: CallContext,
    wait: KeyWait,
    id: u64,
    /// The waiter presents it to every later leader, and so keeps its place across a failover.
    position: u64,
    /// The replica at which the waiter may have a place.
    place_at: Option<NodeId>,
    permit: Option<Permit>,
}

impl LineWaiter {
    fn request(&self, step: Step) -> WaitLineRequest {
        WaitLineRequest {
            step: step.into(),
            table: self.wait.table.to_string(),
            key: self.wait.key.clone(),
            is_list: self.wait.is_list,
            is_stream: self.wait.is_stream,
            wanted: self.wait.wanted as u64,
            waiter: self.id,
            position: self.position,
        }
    }

    /// Returns whether it is the waiter's turn, or `None` if no replica keeps the line.
    async fn step(&mut self, step: Step) -> Option<bool> {
        for node in self.lines.hosts(&self.wait) {
            self.place_at = Some(node);
            let (context, request) = (self.context, self.request(step));
            match self.lines.ask(context, self.wait.holder, node, request).await {
                Ok(WaitLineResponse { is_turn, position, has_place }) => {
                    (self.position, self.place_at) = (position, has_place.then_some(node));
                    return Some(is_turn);
                }
                Err(error) => tracing::debug!(%error, "a replica refused a waiter"),
            }
        }
        self.place_at = None;
        None
    }
}

impl Waiter for LineWaiter {
    fn join(&mut self) -> Watching<'_, bool> {
        Box::pin(async move {
            self.permit = Some(self.lines.waiters.try_claim(self.wait.holder, 1)?);
            Ok(self.step(Step::Join).await.unwrap_or(true))
        })
    }

    fn turn(&mut self) -> Waiting<'_> {
        Box::pin(async move {
            while let Some(is_turn) = self.step(Step::Wait).await {
                if is_turn {
                    return;
                }
            }
            self.lines.env.pause(UNORDERED_MS).await;
        })
    }

    fn leave(&mut self) -> Waiting<'_> {
        Box::pin(async move {
            let Some(node) = self.place_at.take() else { return };
            let (context, request) = (self.context, self.request(Step::Leave));
            // If the request is lost, the place expires.
            drop(self.lines.ask(context, self.wait.holder, node, request).await);
        })
    }
}
