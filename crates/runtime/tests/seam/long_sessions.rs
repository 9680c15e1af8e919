//! Sessions that have touched more vnodes than their token lists exactly.

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::typed::Operation;
use meridian_crdt::{Demand, SessionToken, TokenKey};
use meridian_service::{AtomicBatch, CreateKeyspace, CreateTable, InSession, KeyPart};
use meridian_service::{Step, TableWrite};
use meridian_types::ConsistencyLevel::{LocalOne, LocalQuorum, Quorum};

use super::counts::{create, sets};
use super::paused_replica::{change, read_key, scan};
use super::*;

/// Keyspaces that a session writes to until its earlier vnodes are folded; each has 16 vnodes.
const FILLERS: usize = 6;

/// Nodes 1 to 3 are in one datacenter and nodes 4 to 6 in another; each holds every row.
fn two_dcs() -> Cluster {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];
    let cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::default());
    create(&cluster);
    for name in (0..FILLERS).map(filler) {
        let keyspace = CreateKeyspace {
            name: name.keyspace().to_owned(),
            replication: cluster.replication.clone(),
            if_not_exists: false,
        };
        let table = CreateTable { name, options: TableOptions::default(), if_not_exists: false };
        for request in [Request::CreateKeyspace(keyspace), Request::CreateTable(table)] {
            cluster.world.run(cluster.call(1, request)).unwrap();
        }
    }
    cluster.world.pass(30_000);
    cluster
}

fn filler(number: usize) -> TableName {
    format!("filler{number}.rows").parse().unwrap()
}

#[derive(Default)]
struct Client {
    tokens: Vec<Bytes>,
}

impl Client {
    fn ask(&mut self, on: &Cluster, node: u32, request: Request) -> Result<Outcome, RequestError> {
        let inside = InSession { tokens: self.tokens.clone(), request: Box::new(request) };
        let Outcome::InSession(done) = on.world.run(on.call(node, Request::InSession(inside)))?
        else {
            panic!("the reply is not part of the session")
        };
        self.tokens = vec![done.token];
        Ok(*done.outcome)
    }

    /// The values of the key `a`.
    fn values(
        &mut self,
        on: &Cluster,
        node: u32,
        level: ConsistencyLevel,
    ) -> Result<Vec<Bytes>, RequestError> {
        let Outcome::Got(got) = self.ask(on, node, get("a", level))? else { panic!("not a get") };
        Ok(got.values.into_iter().map(|read| read.value).collect())
    }

    /// Writes to 96 other vnodes through node 1, which folds all earlier ones.
    fn fold(&mut self, on: &Cluster, level: ConsistencyLevel) {
        let store = on.nodes[&NodeId(1)].store();
        let keys = (0..1_000).map(|key| format!("key-{key}"));
        let keys: BTreeMap<_, _> = keys.map(|key| (store.vnode_of(key.as_bytes()), key)).collect();
        for table in (0..FILLERS).map(filler) {
            for key in keys.values() {
                let write = Put { table: table.clone(), ..put_of(key, level) };
                self.ask(on, 1, Request::Put(write)).unwrap();
            }
        }
        let session = SessionToken::open(&TokenKey::derive(b"secret"), &self.tokens[0]).unwrap();
        let table = store.catalog().table(&cities()).cloned().unwrap();
        let row = store.row_key(&table, "a".into());
        assert_eq!(session.demand(row.keyspace, row.vnode), Demand::Everything);
    }
}

fn put_of(key: &str, level: ConsistencyLevel) -> Put {
    let Request::Put(put) = put(key, "value", level) else { unreachable!() };
    put
}

fn insert(member: &'static str) -> Request {
    change("set", Step::new(Operation::Insert(member.into())), LocalQuorum)
}

fn members(client: &mut Client, on: &Cluster, node: u32) -> u64 {
    match client.ask(on, node, read_key("set", None, KeyPart::Count)).unwrap() {
        Outcome::Key(key) => key.count,
        other => panic!("{other:?}"),
    }
}

/// Node 3 misses `writes`, and nothing but a client's read repairs it afterwards.
fn without_node_3(cluster: &Cluster, writes: impl FnOnce()) {
    let is_repair = |body: &PeerBody| match body {
        PeerBody::Request(ReplicaRequest::Write(write)) => write.hinted,
        PeerBody::Repair(_) => true,
        _ => false,
    };
    *cluster.world.lost.lock() = Some(is_repair);
    cluster.world.island.lock().insert(NodeId(3));
    writes();
    cluster.world.pass(20);
    cluster.world.island.lock().clear();
}

fn stop(cluster: &mut Cluster, nodes: &[u32]) {
    nodes.iter().for_each(|node| cluster.stop(NodeId(*node)));
    cluster.world.pass(100);
}

#[test]
fn a_session_at_local_quorum_needs_only_that_quorum() {
    let (mut cluster, mut client) = (two_dcs(), Client::default());
    client.ask(&cluster, 1, put("a", "value", LocalQuorum)).unwrap();
    client.ask(&cluster, 1, insert("x")).unwrap();
    client.fold(&cluster, LocalQuorum);
    stop(&mut cluster, &[2, 4, 5, 6]);
    for node in [1, 3] {
        assert_eq!(client.values(&cluster, node, LocalQuorum).unwrap(), ["value"]);
        assert_eq!(client.values(&cluster, node, LocalOne).unwrap(), ["value"]);
        client.ask(&cluster, node, put("b", "value", LocalQuorum)).unwrap();
        client.ask(&cluster, node, insert("y")).unwrap();
        assert_eq!(members(&mut client, &cluster, node), 2);
        let writes = vec![TableWrite { table: cities(), item: put_of("b", LocalQuorum).item }];
        let batch = AtomicBatch { writes, consistency: LocalQuorum };
        client.ask(&cluster, node, Request::AtomicBatch(batch)).unwrap();
        for (table, keys) in [(cities(), 2), (sets(), 1)] {
            let page = client.ask(&cluster, node, scan(table)).unwrap();
            assert!(matches!(&page, Outcome::Page(page) if page.rows.len() == keys), "{page:?}");
        }
    }
}

#[test]
fn a_session_at_quorum_needs_only_a_quorum() {
    let (mut cluster, mut client) = (two_dcs(), Client::default());
    client.ask(&cluster, 1, put("a", "value", Quorum)).unwrap();
    client.fold(&cluster, Quorum);
    stop(&mut cluster, &[1, 2]);
    assert_eq!(client.values(&cluster, 4, Quorum).unwrap(), ["value"]);
}

#[test]
fn a_write_through_a_stale_replica_follows_the_folded_write() {
    for atomic in [false, true] {
        let (mut cluster, mut client) = (two_dcs(), Client::default());
        without_node_3(&cluster, || {
            client.ask(&cluster, 1, put("a", "value", LocalQuorum)).unwrap();
        });
        client.fold(&cluster, LocalQuorum);
        stop(&mut cluster, &[1]);
        assert_eq!(cluster.entries_at(3, "a"), 0);
        // The leading replica pulls what it lacks.
        *cluster.world.lost.lock() = Some(retries::is_hint);
        let mut delete = put_of("a", LocalQuorum);
        delete.item.value = None;
        let writes = vec![TableWrite { table: cities(), item: delete.item.clone() }];
        let batch = Request::AtomicBatch(AtomicBatch { writes, consistency: LocalQuorum });
        client.ask(&cluster, 3, if atomic { batch } else { Request::Put(delete) }).unwrap();
        assert_eq!(client.values(&cluster, 2, LocalQuorum), Ok(Vec::new()));
    }
}

#[test]
fn a_replica_that_is_behind_the_session_counts_for_the_quorum_of_a_page() {
    let (mut cluster, mut client) = (two_dcs(), Client::default());
    without_node_3(&cluster, || {
        client.ask(&cluster, 1, put("a", "value", LocalQuorum)).unwrap();
    });
    stop(&mut cluster, &[1]);
    let page = client.ask(&cluster, 3, scan(cities())).unwrap();
    assert!(matches!(&page, Outcome::Page(page) if page.rows.len() == 1), "{page:?}");
}

#[test]
fn another_datacenter_never_shows_a_session_less_than_it_wrote() {
    let (mut cluster, mut client) = (two_dcs(), Client::default());
    cluster.world.island.lock().extend([4, 5, 6].map(NodeId));
    client.ask(&cluster, 1, put("a", "value", LocalQuorum)).unwrap();
    client.fold(&cluster, LocalQuorum);
    let behind = RequestError::SessionBehind { level: LocalQuorum };
    assert_eq!(client.values(&cluster, 4, LocalQuorum), Err(behind.clone()));
    assert_eq!(client.ask(&cluster, 4, put("a", "newer", LocalQuorum)), Err(behind));
    cluster.world.island.lock().clear();
    cluster.world.pass(60_000);
    // A majority of each datacenter is enough.
    stop(&mut cluster, &[1, 6]);
    assert_eq!(client.values(&cluster, 4, LocalQuorum).unwrap(), ["value"]);
}

#[test]
fn a_quorum_does_not_answer_for_a_folded_write_at_a_weaker_level() {
    let (mut cluster, mut client) = (two_dcs(), Client::default());
    *cluster.world.lost.lock() = Some(|_| true);
    client.ask(&cluster, 1, put("a", "value", LocalOne)).unwrap();
    without_node_3(&cluster, || ());
    client.fold(&cluster, LocalQuorum);
    stop(&mut cluster, &[1]);
    let behind = RequestError::SessionBehind { level: LocalQuorum };
    assert_eq!(client.values(&cluster, 2, LocalQuorum), Err(behind));
}

#[test]
fn a_session_waits_for_writes_that_live_replicas_have_yet_to_exchange() {
    let (cluster, mut client) = (Cluster::of(3), Client::default());
    *cluster.world.lost.lock() = Some(|body| {
        matches!(body, PeerBody::Request(ReplicaRequest::Write(_)) | PeerBody::Repair(_))
    });
    cluster.world.sent.lock().clear();
    for node in [1, 2] {
        let mut branch = Client::default();
        branch.ask(&cluster, node, put("a", "earlier", LocalOne)).unwrap();
        client.tokens.append(&mut branch.tokens);
    }
    let (world, delayed) = (Arc::clone(&cluster.world), cluster.world.sent.lock().clone());
    let deliver = async move {
        world.sleep(1_000).await;
        for (from, to, message) in delayed {
            world.hand(from, to, meridian_transport::Class::Foreground, message);
        }
    };
    let inside =
        InSession { tokens: client.tokens, request: Box::new(put("a", "later", LocalOne)) };
    let write = cluster.call(1, Request::InSession(inside));
    cluster.world.run(futures::future::join(write, deliver)).0.unwrap();
}
