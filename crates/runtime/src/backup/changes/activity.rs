//! Tells a continuous backup which tables have had writes, with one message per node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_types::{Incarnation, KeyspaceDef, NodeId};
use meridian_wire::operations::{
    AdminOperation, GetTableActivityRequest, GetTableActivityResponse,
};
use meridian_wire::records::{FORMAT, LOSS_PREFIX, incarnation_name};
use meridian_wire::v1::Lineage;
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::export::Exporter;
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Spawner, spawner};
use crate::net::{Discovery, Rpc, operation_failed};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves `GetTableActivity`.
pub(crate) struct TableActivity {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) exporter: Arc<Exporter>,
    /// Tells this store's write marks from those before a restart. It is drawn on first use.
    pub(crate) start: OnceLock<u64>,
}

impl TableActivity {
    pub(crate) async fn get(
        self: Arc<Self>,
        context: CallContext,
        request: GetTableActivityRequest,
    ) -> Result<GetTableActivityResponse, RequestError> {
        let peers =
            Vec::from_iter(self.cluster.others().map(|it| it.id).filter(|_| !request.local));
        let answers =
            join_all(Vec::from_iter(peers.iter().map(|node| self.ask(&context, *node)))).await;
        let (mut response, start) =
            (GetTableActivityResponse::default(), self.start.get_or_init(|| self.env.random()));
        let mut answered = BTreeMap::from([(self.env.id(), self.incarnations())]);
        response.backup_format = FORMAT;
        let lineage = self.try_off_thread(|this| this.discovery.lineage()).await;
        let lineage = lineage.map_err(|why| operation_failed(why, false))?;
        let founder = (lineage.incarnation != 0)
            .then(|| incarnation_name(NodeId(lineage.founder), Incarnation(lineage.incarnation)));
        response.replica_incarnations = self.history_of_keyspaces(&lineage, founder.as_deref());
        for (node, answer) in peers.iter().zip(&answers) {
            let Some(answer) = answer else { continue };
            answered.insert(*node, answer.incarnations.clone());
            response.replica_incarnations.extend_from_slice(&answer.replica_incarnations);
        }
        let (mut refusing, mut surveyed) = (BTreeSet::new(), None);
        for def in self.store.catalog().tables() {
            let theirs = Vec::from_iter(
                answers.iter().map(|it| it.as_ref()?.digests.get(def.name.as_str())),
            );
            let all =
                format!("{start} {} {:?} {theirs:?}", def.id.0, self.store.write_mark(def.id));
            response.digests.insert(def.name.to_string(), format!("{:x}", xxh3_64(all.as_bytes())));
            if !request.local
                && let Ok(table) = self.cluster.table(&def.name)
                && surveyed.replace(def.keyspace) != Some(def.keyspace)
            {
                self.exporter.survey(&table, (&mut BTreeSet::new(), &mut refusing));
                self.describe_keyspace(&table, &answered, &mut response);
            }
        }
        response.residencies = crate::cluster::residencies(&self.store.catalog());
        // In a peer's answer, the founder would pass for a disk of each of its keyspaces.
        let founder = founder.filter(|_| !request.local);
        response.incarnations = answered.values().flatten().cloned().chain(founder).collect();
        let silent = peers.into_iter().filter(|node| !answered.contains_key(node));
        (response.silent, response.refusing) =
            (self.exporter.names(silent), self.exporter.names(refusing));
        Ok(response)
    }

    /// Adds the incarnations of a keyspace's replicas, and whether the silent ones form a quorum.
    fn describe_keyspace(
        &self,
        table: &TableRef,
        answered: &BTreeMap<NodeId, Vec<String>>,
        response: &mut GetTableActivityResponse,
    ) {
        let (mut nodes, mut has_silent_quorum) = (BTreeSet::<NodeId>::new(), false);
        for segment in table.keyspace.segments().iter() {
            let replicas = self.cluster.readable(table, segment.vnode);
            let local = replicas.in_dc(self.env.dc());
            let voters = if local.is_empty() { replicas.all() } else { local };
            let silent = voters.iter().filter(|node| !answered.contains_key(node)).count();
            has_silent_quorum |= 2 * silent > voters.len();
            nodes.extend(replicas.all());
        }
        let name = &table.keyspace.def.name;
        let incarnations = nodes.iter().filter_map(|node| answered.get(node)).flatten();
        response.replica_incarnations.extend(incarnations.map(|it| format!("{name}/{it}")));
        response.silent_keyspaces.extend(has_silent_quorum.then(|| name.clone()));
    }

    /// For each keyspace, an entry that only its drop changes, and one for its last accepted loss.
    fn history_of_keyspaces(&self, lineage: &Lineage, founder: Option<&str>) -> Vec<String> {
        let mut entries = Vec::new();
        for KeyspaceDef { name, id, .. } in self.store.catalog().keyspaces() {
            entries.extend(founder.map(|founder| format!("{name}/{founder}-{:08x}", id.0)));
            entries.extend(lineage.losses.get(&id.0).map(|at| format!("{name}/{LOSS_PREFIX}{at}")));
        }
        entries
    }

    fn incarnations(&self) -> Vec<String> {
        let (first, current) = (self.discovery.first_incarnation, self.store.actor().incarnation);
        first.into_iter().chain([current]).map(|it| incarnation_name(self.env.id(), it)).collect()
    }

    async fn ask(&self, context: &CallContext, node: NodeId) -> Option<GetTableActivityResponse> {
        self.cluster.is_alive(node).then_some(())?;
        let context = CallContext { timeout: PEER_TIMEOUT, ..*context };
        let call = GetTableActivityRequest { local: true }.to_call(None);
        let reply = self.rpc.forward_operation(&context, node, &call, true).await.ok()?;
        GetTableActivityRequest::decode_response(reply).ok()
    }
}

spawner!(TableActivity);
