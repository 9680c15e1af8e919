//! Creates and drops the tables of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_client::ClientError;
use meridian_client::operations::{CreateIndexRequest, CreateSortedTableRequest};
use meridian_service::{
    ChangeTable, CreateKeyspace, CreateTable, Get, MergeFunctions, MultiGet, RegisterModule,
    TableChange,
};
use meridian_types::catalog::{OnMergeFault, TableMerge};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Strength, TableName, TableOptions};
use tokio::time::{Instant, sleep};

use super::remote::Remote;
use super::{Experiment, SetupError};
use crate::schedule::newcomers;
use crate::workload::Table;
use crate::workload::commands::indexes::FIELD;

/// How long a new table may take to be readable on every node.
const READY_WITHIN: Duration = Duration::from_secs(90);

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Keys that are read to see whether a table is ready. They spread over the vnodes.
const READY_KEYS: u32 = 64;

impl Remote {
    fn failed(&self, action: impl Into<String>) -> impl FnOnce(ClientError) -> SetupError {
        let (action, node) = (action.into(), self.name.clone());
        move |error| SetupError::Request { action, node, source: Box::new(error) }
    }

    /// Repeats a request until it succeeds or the time is over.
    async fn eventually(
        &self,
        action: String,
        request: impl AsyncFn() -> Result<(), ClientError>,
    ) -> Result<(), SetupError> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            match request().await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_AFTER).await,
                result => return result.map_err(self.failed(action)),
            }
        }
    }
}

impl Experiment {
    /// Checks that the cluster matches the topology, creates the tables, and waits until every node
    /// serves them.
    ///
    /// # Errors
    /// A node cannot be reached or refuses a request. Some tables may exist.
    pub async fn create_tables(&self) -> Result<(), SetupError> {
        let later = newcomers(&self.scenario, self.seed);
        let nodes: Vec<&Remote> =
            self.nodes.iter().map(|node| &**node).filter(|it| !later.contains(&it.id)).collect();
        try_join_all(nodes.iter().map(|node| self.verify(node))).await?;
        let Some(first) = nodes.first() else { return Ok(()) };
        self.create_keyspace(first).await?;
        let probes = TableOptions { policy: ConflictPolicy::Lww, ..TableOptions::default() };
        let mut tables = vec![(self.probes.clone(), probes)];
        for table in self.tables.iter().filter(|table| !table.spec.sort_key) {
            let merge = self.register_function(first, table).await?;
            let options =
                TableOptions { policy: table.spec.policy, merge, ..TableOptions::default() };
            tables.push((table.name.clone(), options));
        }
        for (name, options) in &tables {
            let (name, options) = (name.clone(), options.clone());
            let action = format!("create table {name}");
            let create = CreateTable { name, options, if_not_exists: true };
            let create = async || first.setup.create_table(create.clone()).await.map(|_| ());
            first.eventually(action, create).await?;
        }
        let names: Vec<_> = tables.iter().map(|(name, _)| name).collect();
        try_join_all(nodes.iter().map(|node| self.wait_for_tables(node, &names))).await?;
        for table in &self.tables {
            if table.spec.sort_key {
                create_sorted_table(first, &nodes, table).await?;
            } else if table.spec.index {
                create_index(first, &nodes, table).await?;
            }
        }
        Ok(())
    }

    /// Drops the tables of this run. The keyspace stays.
    ///
    /// # Errors
    /// No node dropped one of them.
    pub async fn drop_tables(&self) -> Result<(), SetupError> {
        for name in self.tables.iter().map(|table| &table.name).chain([&self.probes]) {
            let mut result = Ok(());
            for node in &self.nodes {
                let drop = ChangeTable {
                    name: name.clone(),
                    change: TableChange::Drop,
                    if_exists: true,
                    force: false,
                };
                let dropped = node.setup.change_table(drop).await;
                result = dropped.map(|_| ()).map_err(node.failed(format!("drop table {name}")));
                if result.is_ok() {
                    break;
                }
            }
            result?;
        }
        Ok(())
    }

    /// Checks that the addresses lead to the node that the topology names.
    async fn verify(&self, node: &Remote) -> Result<(), SetupError> {
        let view = node.setup.cluster().await.map_err(node.failed("read the cluster status"))?;
        let dc = self.scenario.shape.topology().dc_name(node.dc).unwrap_or_default();
        let found = view.nodes.iter().find(|it| it.id == view.answered_by);
        if let Some(found) = found.filter(|it| it.name != node.name || it.datacenter != dc) {
            return Err(SetupError::Mismatch(format!(
                "the gRPC address of {} in {dc} leads to {} in {}",
                node.name, found.name, found.datacenter
            )));
        }
        node.resp.ping().await.map_err(|error| {
            SetupError::Mismatch(format!("cannot use the RESP address of {}: {error}", node.name))
        })
    }

    async fn create_keyspace(&self, node: &Remote) -> Result<(), SetupError> {
        let shape = &self.scenario.shape;
        let named = |(dc, replicas)| Some((shape.topology().dc_name(dc)?.to_owned(), replicas));
        let replication: BTreeMap<_, _> = shape.replication().iter().filter_map(named).collect();
        let name = self.probes.keyspace().to_owned();
        let create = CreateKeyspace {
            name: name.clone(),
            replication: replication.clone(),
            if_not_exists: true,
        };
        let create = async || node.setup.create_keyspace(create.clone()).await.map(|_| ());
        node.eventually(format!("create keyspace {name}"), create).await?;
        let (keyspaces, _) = node.setup.list_tables().await.map_err(node.failed("list tables"))?;
        match keyspaces.iter().find(|it| it.name == name && *it.replicas() != replication) {
            Some(other) => Err(SetupError::Mismatch(format!(
                "keyspace {name} has the replication {:?}, not {replication:?}; use another keyspace",
                other.replicas()
            ))),
            None => Ok(()),
        }
    }

    async fn register_function(
        &self,
        node: &Remote,
        table: &Table,
    ) -> Result<Option<TableMerge>, SetupError> {
        let Some((spec, merge)) = table.spec.merge.as_ref().zip(table.merge()) else {
            return Ok(None);
        };
        let mut function = spec.function.clone();
        if let Some(module) = &merge.module {
            // Functions cannot be dropped, so runs of the same module share one.
            function = format!("chaos-{:016x}", xxhash_rust::xxh3::xxh3_64(module));
            let register = MergeFunctions::Register(RegisterModule {
                name: function.clone(),
                module: module.clone(),
                strength: Strength::Lattice,
                values: merge.samples.clone(),
                golden: Vec::new(),
                only_samples: true,
            });
            let failed = node.failed(format!("register {}", spec.function));
            node.setup.merge_functions(register).await.map_err(failed)?;
        }
        Ok(Some(TableMerge { function, on_fault: OnMergeFault::Error }))
    }

    async fn wait_for_tables(&self, node: &Remote, names: &[&TableName]) -> Result<(), SetupError> {
        let read = async |table: &TableName| {
            let (table, key) = (table.clone(), Bytes::from_static(b"ready"));
            let get = Get { table, key, consistency: ConsistencyLevel::One, with_context: false };
            node.setup.get(get).await.map(|_| ())
        };
        for name in names {
            node.eventually(format!("read table {name}"), async || read(name).await).await?;
        }
        // A new replica serves reads only after it has compared its state with its peers.
        let read_all = async || {
            let keys = (0..READY_KEYS).map(|number| number.to_string().into()).collect();
            let (table, consistency) = (self.probes.clone(), ConsistencyLevel::All);
            let get = MultiGet { table, keys, consistency, with_context: false };
            let results = node.setup.multi_get(get).await?;
            Ok(results.into_iter().try_for_each(|result| result.map(|_| ()))?)
        };
        node.eventually("read from all replicas".to_owned(), read_all).await
    }
}

async fn create_sorted_table(
    first: &Remote,
    nodes: &[&Remote],
    table: &Table,
) -> Result<(), SetupError> {
    let name = table.name.to_string();
    let request = CreateSortedTableRequest {
        table: name.clone(),
        policy: Some(table.spec.policy.name().to_owned()),
        if_not_exists: true,
        ..Default::default()
    };
    let create = async || first.setup.admin(&request).await.map(drop);
    first.eventually(format!("create table {name}"), create).await?;
    for node in nodes {
        let read =
            async || node.setup.table(&name)?.partition("ready").get("ready").await.map(drop);
        node.eventually(format!("read table {name}"), read).await?;
    }
    Ok(())
}

async fn create_index(first: &Remote, nodes: &[&Remote], table: &Table) -> Result<(), SetupError> {
    let name = table.name.to_string();
    let request = CreateIndexRequest {
        table: name.clone(),
        name: FIELD.to_owned(),
        field: FIELD.to_owned(),
        if_not_exists: true,
    };
    let create = async || first.setup.admin(&request).await.map(drop);
    first.eventually(format!("create an index of {name}"), create).await?;
    for node in nodes {
        let query = async || {
            let table = node.setup.table(&name)?.at(ConsistencyLevel::All);
            table.index(FIELD).eq("ready").fetch().await.map(drop)
        };
        node.eventually(format!("query the index of {name}"), query).await?;
    }
    Ok(())
}
