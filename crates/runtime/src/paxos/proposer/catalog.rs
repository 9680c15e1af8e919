//! The Paxos register that orders catalog changes (ADR 0003).
//!
//! The register's value is a whole catalog. A proposer applies its change to the join of that
//! value and its own catalog, so the second of two concurrent creations finds the name taken.
//! A value enters a node's catalog only after it has been decided.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    Change, Group, KeyError, KeyReply, KeyRequest, Next, Operation, Outcome, RegisterReply,
    RegisterRequest, Scope,
};
use meridian_service::{CallContext, RequestError};
use meridian_types::{Catalog, ConsistencyLevel, DcId, Millis, NodeId, WriteId};
use meridian_wire::replica::{decode_catalog, encode_catalog};
use parking_lot::Mutex;

use super::{Bid, Ended, Proposer};
use crate::env::millis;
use crate::paxos::acceptor::{CATALOG_EPOCH, CATALOG_ROW};
use crate::paxos::key::SerialKey;

/// How long a proposer waits for a peer's catalog.
const SURVEY_MS: u64 = 2_000;

/// A decided catalog, which the proposer must publish.
pub(crate) struct Decision {
    pub(crate) catalog: Catalog,
    /// Whether it contains the proposer's change.
    pub(crate) applied: bool,
}

/// Proposes the catalog change of one request.
pub(crate) struct CatalogProposer<'a> {
    proposer: &'a Arc<Proposer>,
    call: CallContext,
    key: SerialKey,
    deadline: Millis,
    /// Whether this node has joined the catalogs of a majority.
    pub(crate) caught_up: bool,
}

impl<'a> CatalogProposer<'a> {
    /// Finds the acceptors and fetches their catalogs, which hold the definitions that the register
    /// lacks after an upgrade or a change of members. Nodes of `removed` do not vote.
    pub(crate) async fn new(
        proposer: &'a Arc<Proposer>,
        call: CallContext,
        removed: &[DcId],
    ) -> Self {
        let (now, timeout) = (proposer.env.now(), millis(call.timeout));
        let until = now.plus(SURVEY_MS.min(timeout / 2));
        let acceptors = proposer.catalog_acceptors(removed);
        let majority = acceptors.len() / 2 + 1;
        let mut answers = FuturesUnordered::new();
        answers.extend(acceptors.iter().map(|&peer| proposer.survey(peer, until)));
        let (mut voters, mut fetched) = (0, 0);
        while voters < majority
            && let Some((reply, has_catalog)) = answers.next().await
        {
            fetched += usize::from(has_catalog);
            voters += usize::from(matches!(reply, Some(RegisterReply::Key(KeyReply::Seen { .. }))));
        }
        let key =
            SerialKey { row: CATALOG_ROW, scope: Scope::Cluster, epoch: CATALOG_EPOCH, acceptors };
        Self { proposer, call, key, deadline: now.plus(timeout), caught_up: fetched >= majority }
    }

    /// Decides the next catalog. `change` may run several times, and returns whether it applies.
    pub(crate) async fn propose(
        &self,
        change: impl Fn(&mut Catalog) -> bool + Send + Sync,
    ) -> Result<Decision, RequestError> {
        let _turn = self.proposer.state.catalog_turn.lock().await;
        let proposed = Mutex::new(BTreeSet::new());
        let next = |current: Option<&Bytes>| {
            let Ok(mut catalog) = self.joined(current.cloned()) else { return Next::Refuse };
            if !change(&mut catalog) {
                return Next::Refuse;
            }
            let value = encode_catalog(&catalog);
            proposed.lock().insert(value.to_vec());
            Next::Write(Some(value))
        };
        let id = WriteId(self.proposer.env.fresh_uuid());
        let mut operation = Operation::Write { id, tried: None, change: &next };
        let mut applied = false;
        let value = loop {
            match self.run(operation).await {
                Ok(Outcome::Refused { current: value, .. } | Outcome::Read { value, .. }) => {
                    break value;
                }
                Ok(Outcome::Written { .. }) => applied = true,
                Err(error) => return Err(undecided(applied || error != KeyError::Unavailable)),
            }
            let mut proposed = proposed.lock();
            if proposed.len() == 1 {
                break proposed.pop_first().map(Bytes::from);
            }
            // Ballots carried different values, and only the register knows which one won.
            operation = Operation::Read;
        };
        Ok(Decision { catalog: self.joined(value)?, applied })
    }

    async fn run(
        &self,
        operation: Operation<impl Change + Send + Sync>,
    ) -> Result<Outcome, KeyError> {
        let bid = &mut Bid::default();
        match self.proposer.attempt(&self.call, &self.key, operation, bid, self.deadline).await {
            Ended::Decided(result) => result,
            Ended::NotBegun | Ended::Contended => Err(KeyError::Unavailable),
        }
    }

    /// This node's catalog joined with a value of the register.
    fn joined(&self, value: Option<Bytes>) -> Result<Catalog, RequestError> {
        let mut catalog = Catalog::clone(&self.proposer.store.catalog());
        let unreadable = |error| failed(format!("cannot read the decided catalog: {error}"), true);
        catalog.join(&decode_catalog(value.unwrap_or_default()).map_err(unreadable)?);
        Ok(catalog)
    }
}

impl Proposer {
    /// All nodes or, in a large cluster, the first ones of each datacenter.
    fn catalog_acceptors(&self, removed: &[DcId]) -> Vec<NodeId> {
        let topology = self.cluster.topology();
        let dcs = topology.dcs().iter().filter(|dc| !removed.contains(&dc.id));
        let ranked = dcs.flat_map(|dc| topology.nodes_in(dc.id).map(|node| node.id).enumerate());
        BTreeSet::from_iter(ranked).into_iter().take(Group::MAX).map(|(_, id)| id).collect()
    }

    /// A peer's answer to a read of the register, and whether its catalog was joined.
    async fn survey(
        self: &Arc<Self>,
        peer: NodeId,
        until: Millis,
    ) -> (Option<RegisterReply>, bool) {
        let request = KeyRequest::Read { epoch: CATALOG_EPOCH };
        let read = RegisterRequest::Key {
            row: CATALOG_ROW,
            scope: Scope::Cluster,
            among: Vec::new(),
            request,
        };
        let mut joined = peer == self.env.id();
        let fetch = async {
            let compare =
                pin!(async { joined = joined || self.catalog_sync.compare_catalog(peer).await });
            select(compare, self.env.sleep(until)).await;
        };
        let ((_, reply), ()) =
            join(self.acceptor.ask_acceptor(None, peer, read, until), fetch).await;
        (reply, joined)
    }
}

fn undecided(proposed: bool) -> RequestError {
    let why = "a majority of the nodes did not agree on the catalog change in time; try again";
    failed(why.to_owned(), proposed)
}

fn failed(why: String, write: bool) -> RequestError {
    RequestError::Failed { level: ConsistencyLevel::EachQuorum, acks: Vec::new(), why, write }
}
