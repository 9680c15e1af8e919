//! The cluster, its tables, and keys with a known placement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_tests::{Cluster, Node, eventually};
use meridian_types::{ConsistencyLevel as Level, WriteId};

use super::mirror::Mirror;
use super::model::SCANNED;
use super::operation::{Call, Client, EXPRESSION, INDEX, If, Op, Ttl};
use super::rest::Rest;
use super::scenarios::Table;
use super::setting::Policy;

pub(super) const DEFAULT_TTL_HOURS: u64 = 9;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/combinations/topology.toml");

const SETTINGS: &[&str] = &[
    // A busy machine must not cause a timeout or a failover.
    "replication.request_timeout_ms=60000",
    "internode.down_after_ms=60000",
    // The nodes share the cores, so more threads only add wake-ups.
    "node.worker_threads=1",
];

pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    /// The node that all clients contact.
    pub(super) node: Node,
    pub(super) mirror: Arc<Mirror>,
    /// The hash tags that the node does not store, and those that it does.
    tags: [Vec<String>; 2],
    next: AtomicU64,
}

impl Fixture {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let cluster = Cluster::start_with(TOPOLOGY, SETTINGS).await?;
        let node = cluster.nodes()?.into_iter().find(|it| it.name == "us-1").unwrap();
        for policy in Policy::ALL {
            for table in Table::ALL {
                create(&cluster, &node, policy, table).await?;
            }
        }
        let (client, mirror) = (cluster.client("us").await?, Arc::<Mirror>::default());
        for table in Table::ALL.into_iter().filter(|it| *it != Table::Scanned) {
            Arc::clone(&mirror).follow(&client, &table_name(Policy::Merge, table)).await?;
        }
        let table = client.table(&table_name(Policy::Lww, Table::Plain))?;
        let mut tags = [Vec::new(), Vec::new()];
        for tag in (0..32).map(|number| format!("{{{number}}}")) {
            let replicas = table.replicas(tag.clone()).await?;
            tags[usize::from(replicas.iter().any(|it| it.node == node.name))].push(tag);
        }
        anyhow::ensure!(tags.iter().all(|it| !it.is_empty()), "one placement is missing: {tags:?}");
        Ok(Self { cluster, node, mirror, tags, next: AtomicU64::new(1) })
    }

    /// An unused key. Equal values of `choice` give equal slots, so that a run can be repeated.
    pub(super) fn key(&self, on_replica: bool, choice: usize) -> String {
        let tags = &self.tags[usize::from(on_replica)];
        format!("{}{}", tags[choice % tags.len()], self.next.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn write_id(&self) -> WriteId {
        let number = u128::from(self.next.fetch_add(1, Ordering::Relaxed));
        WriteId::from_bytes((number << 64 | number).to_be_bytes())
    }
}

pub(super) fn table_name(policy: Policy, table: Table) -> String {
    // Every write wakes the watches of its keyspace.
    let keyspace = if policy == Policy::Merge { "watched" } else { "app" };
    format!("{keyspace}.{policy:?}_{table:?}").to_lowercase()
}

async fn create(
    cluster: &Cluster,
    node: &Node,
    policy: Policy,
    table: Table,
) -> anyhow::Result<()> {
    let (name, ttl) = (table_name(policy, table), format!("--ttl={DEFAULT_TTL_HOURS}h"));
    // A typed table can have neither sort keys nor an index, so it refuses their operations.
    let is_typed = policy == Policy::Typed;
    let policy = if policy == Policy::Merge { "merge:max".to_owned() } else { policy.name() };
    let mut arguments = vec!["table", "create", &name, "--policy", &policy];
    arguments.extend(table.has_default_ttl().then_some(ttl.as_str()));
    arguments.extend((table.is_sorted() && !is_typed).then_some("--sort-key"));
    let keeps = policy == "lww" && table.has_default_ttl();
    arguments.extend(keeps.then_some("--set=keep_discarded=1h"));
    cluster.meridian(&arguments)?;
    let run = |op, key: u64| {
        let key = key.to_string();
        let call = Call {
            table: &name,
            keys: [&key; 2],
            level: Level::All,
            write_ids: None,
            is_indexed: false,
        };
        Rest::new(&node.rest, false).run(op, call)
    };
    eventually("every replica serves the table", async || run(Op::Scan, 0).is_ok()).await?;
    if table.is_indexed() && !is_typed {
        cluster.meridian(&["index", "create", &name, INDEX, "--field", INDEX])?;
        cluster.meridian(&["index", "create", &name, EXPRESSION, "--field", ".tags[], .n desc"])?;
    }
    if table == Table::Scanned {
        let put = |ttl| Op::Put(1, ttl, If::Always);
        let dead = [(put(Ttl::Past), 8), (put(Ttl::Unset), 9), (Op::Delete(If::Always), 9)];
        for (op, key) in SCANNED.map(|key| (put(Ttl::Unset), key)).into_iter().chain(dead) {
            run(op, key).unwrap();
        }
    }
    Ok(())
}
