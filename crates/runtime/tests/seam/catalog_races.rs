//! Concurrent catalog changes take effect in one order.

use std::collections::BTreeSet;

use futures::future::join_all;
use meridian_register::{KeyReply, RegisterReply, Reply};
use meridian_service::{ChangeTable, CreateKeyspace, CreateTable, TableChange};
use meridian_types::ConflictPolicy::{self, Lww, Siblings, Typed};
use meridian_types::{CatalogError, OnMergeFault, TableEdit, TableMerge};
use meridian_wire::replica::PeerMessage;

use super::*;

type Answer = Result<Outcome, RequestError>;

const CREATED: Answer = Ok(Outcome::Created { new: true });

fn table(name: &str, policy: ConflictPolicy) -> Request {
    let options = TableOptions { policy, ..TableOptions::default() };
    Request::CreateTable(CreateTable { name: name.parse().unwrap(), options, if_not_exists: false })
}

fn keyspace(name: &str, replicas: u8) -> Request {
    let (name, replication) = (name.to_owned(), [("dc".to_owned(), replicas)].into());
    Request::CreateKeyspace(CreateKeyspace { name, replication, if_not_exists: false })
}

/// Sends the requests to nodes 1, 2 and so on, `apart_ms` after each other.
fn race(cluster: &Cluster, apart_ms: u64, requests: &[Request]) -> Vec<Answer> {
    let calls = (1..).zip(requests).map(|(node, request)| {
        let start = cluster.world.sleep(u64::from(node) * apart_ms);
        let call = cluster.call(node, request.clone());
        async move {
            start.await;
            call.await
        }
    });
    cluster.world.run(join_all(calls))
}

fn exists(answer: &Answer) -> bool {
    matches!(answer, Err(RequestError::Catalog(CatalogError::Exists(_))))
}

fn only_winner(answers: &[Answer]) -> usize {
    assert_eq!(answers.iter().filter(|it| exists(it)).count(), answers.len() - 1, "{answers:?}");
    answers.iter().position(|answer| *answer == CREATED).unwrap()
}

fn agreed_catalog(cluster: &Cluster) -> Arc<Catalog> {
    let catalog = cluster.nodes[&NodeId(2)].store().catalog();
    assert!(cluster.nodes.values().all(|node| node.store().catalog() == catalog));
    catalog
}

fn policy(cluster: &Cluster, name: &str) -> ConflictPolicy {
    agreed_catalog(cluster).table(&name.parse().unwrap()).unwrap().options.policy
}

#[test]
fn one_of_several_creations_of_a_table_wins() {
    let dcs = [(DcId(2), "us", 1), (DcId(3), "eu", 1), (DcId(1), "dc", 3)];
    let mut cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    cluster.stop(NodeId(5));
    let policies = [Lww, Siblings, Typed];
    for apart_ms in 0..12 {
        let name = format!("geo.t{apart_ms}");
        let winner = only_winner(&race(&cluster, apart_ms, &policies.map(|it| table(&name, it))));
        assert_eq!(policy(&cluster, &name), policies[winner]);
    }
}

#[test]
fn past_names_do_not_fill_the_catalog() {
    let cluster = Cluster::of(3);
    cluster.world.pass(10_000);
    let mut aged = Catalog::default();
    for n in 0..Catalog::MAX_JOINED {
        aged.restore_dropped(format!("geo.past{n}").parse().unwrap(), 1);
    }
    for node in cluster.nodes.values() {
        node.store().join_catalog(&aged).unwrap();
    }
    assert_eq!(race(&cluster, 0, &[table("geo.next", Lww)]), [CREATED]);
    assert!(agreed_catalog(&cluster).has_horizon());
}

#[test]
fn one_of_several_creations_of_a_keyspace_wins() {
    let cluster = Cluster::of(3);
    let factors = [1, 2, 3];
    for apart_ms in 0..8 {
        let name = format!("k{apart_ms}");
        let winner = only_winner(&race(&cluster, apart_ms, &factors.map(|n| keyspace(&name, n))));
        let catalog = agreed_catalog(&cluster);
        assert_eq!(catalog.keyspace(&name).unwrap().replication["dc"], factors[winner]);
    }
}

#[test]
fn compatible_concurrent_changes_all_take_effect() {
    let cluster = Cluster::of(5);
    let alter = |edit| {
        let change = TableChange::Alter(vec![edit]);
        Request::ChangeTable(ChangeTable { name: cities(), change, if_exists: false, force: false })
    };
    let merge = Some(TableMerge { function: "joined".to_owned(), on_fault: OnMergeFault::Error });
    let requests = [
        keyspace("a", 3),
        keyspace("b", 3),
        table("geo.t", Lww),
        alter(TableEdit::DefaultTtl(Some(1_000))),
        alter(TableEdit::Merge(merge.clone())),
    ];
    assert_eq!(race(&cluster, 0, &requests), [CREATED; 5]);
    let catalog = agreed_catalog(&cluster);
    assert_eq!((catalog.keyspaces().count(), catalog.tables().count()), (3, 2));
    let options = &catalog.table(&cities()).unwrap().options;
    assert_eq!((options.default_ttl_ms, &options.merge), (Some(1_000), &merge));
}

#[test]
fn a_creation_in_a_minority_never_replaces_the_acknowledged_one() {
    let cluster = Cluster::of(3);
    cluster.world.island.lock().insert(NodeId(2));
    let answers = race(&cluster, 5, &[table("geo.t", Lww), table("geo.t", Typed)]);
    assert_eq!(answers[0], CREATED);
    assert_eq!(answers[1].as_ref().unwrap_err().effect(), Effect::NotApplied);
    cluster.world.island.lock().clear();
    cluster.world.pass(20_000);
    assert_eq!(policy(&cluster, "geo.t"), Lww);
}

#[test]
fn a_node_that_missed_a_creation_cannot_repeat_it() {
    let cluster = Cluster::of(3);
    cluster.world.island.lock().insert(NodeId(3));
    assert_eq!(race(&cluster, 0, &[table("geo.t", Lww)]), [CREATED]);
    cluster.world.island.lock().clear();
    let again = cluster.world.run(cluster.call(3, table("geo.t", Typed)));
    assert!(exists(&again), "{again:?}");
    assert_eq!(policy(&cluster, "geo.t"), Lww);
}

#[test]
fn acceptors_finish_the_change_of_a_failed_coordinator() {
    let mut cluster = Cluster::of(3);
    *cluster.world.lost.lock() = Some(|body| {
        let PeerBody::RegisterReply(RegisterReply::Key(reply)) = body else { return false };
        matches!(reply, KeyReply::Vote(Reply::Accepted { .. }))
    });
    let answer = cluster.world.run(cluster.call(1, table("geo.t", Lww)));
    assert_eq!(answer.unwrap_err().effect(), Effect::Unknown);
    cluster.stop(NodeId(1));
    (2..=3).for_each(|node| cluster.cut(NodeId(node), 1));
    *cluster.world.lost.lock() = None;
    cluster.world.pass(30_000);
    assert_eq!(policy(&cluster, "geo.t"), Lww);
}

#[test]
fn a_change_does_not_wait_for_a_reply_over_a_half_open_link() {
    let cluster = Cluster::of(3);
    cluster.world.leave_half_open(NodeId(3));
    cluster.world.pass(10);
    cluster.world.sent.lock().clear();
    assert_eq!(cluster.world.run(cluster.call(1, table("geo.new", Lww))), CREATED);
    let is_catalog = |message: &Bytes| {
        PeerMessage::decode(message.clone()).is_ok_and(|it| matches!(it.body, PeerBody::Catalog(_)))
    };
    let sent = cluster.world.sent.lock();
    let asked = sent.iter().filter(|(from, _, message)| *from == NodeId(1) && is_catalog(message));
    assert_eq!(asked.map(|(_, to, _)| *to).collect::<BTreeSet<_>>(), [NodeId(2)].into());
}

#[test]
fn a_node_that_hears_of_a_keyspace_before_its_announcement_need_not_rebuild_it() {
    let cluster = Cluster::of(3);
    cluster.world.pass(10_000);
    *cluster.world.lost.lock() = Some(|body| matches!(body, PeerBody::Repair(_)));
    *cluster.world.delay_ms.lock() =
        Some(|from, to| if (from, to) == (NodeId(1), NodeId(3)) { 2_500 } else { 0 });
    for request in [keyspace("app", 3), table("app.cities", Lww)] {
        assert_eq!(cluster.world.run(cluster.call(1, request)), CREATED);
    }
    let (table, consistency) = ("app.cities".parse().unwrap(), ConsistencyLevel::All);
    let get = Request::Get(Get { table, key: "key".into(), consistency, with_context: false });
    assert!(matches!(cluster.world.run(cluster.call(2, get)), Ok(Outcome::Got(_))));
}
