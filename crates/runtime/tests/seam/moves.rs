//! Moves of a value to another key, beside writes that take another path.

use futures::future::join3;
use meridian_service::{CreateTable, Program, PutOutcome, Results, Transaction};
use meridian_types::ConsistencyLevel::{All, LocalQuorum, LocalSerial, One, Serial};
use meridian_types::{ConflictPolicy, WriteId};

use super::across_slots::{context, run_all};
use super::failover::{cut_off_after, heal};
use super::*;

fn table() -> TableName {
    "geo.moved".parse().unwrap()
}

/// Nodes 1 to 3 are in one datacenter, and 4 and 5 in another.
fn cluster(policy: ConflictPolicy) -> Cluster {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 2)];
    let cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 2)], SyncPolicy::Always);
    let options = TableOptions { policy, ..TableOptions::default() };
    let create = CreateTable { name: table(), options, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
    cluster.world.pass(5_000);
    cluster
}

fn write(key: &str, value: Option<&'static str>, consistency: ConsistencyLevel) -> Put {
    let (key, value) = (key.to_owned().into(), value.map(Bytes::from));
    let item = PutItem { key, value, expiry: Expiry::Never, context: None, write_id: None };
    Put { table: table(), item, condition: None, consistency, with_context: false }
}

fn set(cluster: &Cluster, node: u32, put: Put) {
    cluster.world.run(cluster.call(node, Request::Put(put))).unwrap();
}

/// The key's values, joined, and its context.
fn read(
    cluster: &Cluster,
    node: u32,
    key: &str,
    consistency: ConsistencyLevel,
) -> (String, Option<Bytes>) {
    let get = Get { table: table(), key: key.to_owned().into(), consistency, with_context: true };
    let Outcome::Got(got) = cluster.world.run(cluster.call(node, Request::Get(get))).expect(key)
    else {
        panic!("not a get")
    };
    (got.values.iter().map(|it| String::from_utf8_lossy(&it.value)).collect(), got.context)
}

fn swap(cluster: &Cluster, key: &str, value: Option<&'static str>, level: ConsistencyLevel) -> Put {
    let mut put = write(key, value, level);
    put.item.context = read(cluster, 2, key, level).1;
    put
}

fn part(put: Put) -> Transaction {
    let (keys, level) = (vec![put.item.key.clone()], put.consistency);
    Transaction::new(table(), keys, Program::Requests(vec![Request::Put(put)]), level)
}

fn serial_move(
    cluster: &Cluster,
    [from, to]: [&str; 2],
    level: ConsistencyLevel,
) -> Vec<Transaction> {
    [swap(cluster, from, None, level), swap(cluster, to, Some("old"), level)].map(part).into()
}

/// A compare-and-set on the source starts at each moment of the move, whose coordinator may fail then.
#[test]
fn a_serial_move_or_its_rival_takes_effect_whole() {
    use ConflictPolicy::{Lww, Siblings, Typed};
    for (policy, level, rival) in [(Lww, Serial, 4), (Typed, Serial, 4), (Siblings, LocalSerial, 3)]
    {
        let (cluster, mut winners) = (cluster(policy), Vec::new());
        for (after_ms, victim) in (0..70).step_by(3).flat_map(|it| [(it, 1), (it, 99)]) {
            let tag = if after_ms % 2 == 1 && policy != Typed { "{one slot}" } else { "" };
            let keys =
                ["from", "to"].map(|name| format!("{tag}{name}/{policy:?}/{after_ms}/{victim}"));
            let keys = keys.each_ref().map(String::as_str);
            set(&cluster, 2, write(keys[0], Some("old"), level));
            let mover = run_all(&cluster, 1, serial_move(&cluster, keys, level));
            let swapper =
                cluster.call(rival, Request::Put(swap(&cluster, keys[0], Some("new"), level)));
            let cut = cut_off_after(&cluster, victim, after_ms);
            let (moved, swapped) = cluster.world.run(futures::future::join(mover, async {
                cut.await;
                swapper.await
            }));
            let state = || keys.map(|key| read(&cluster, rival, key, level).0);
            let seen = state();
            let (is_moved, is_swapped) = (seen == ["", "old"], seen == ["new", ""]);
            assert!(is_moved || is_swapped, "{keys:?}: {seen:?}");
            assert!(
                swapped.is_ok() && (victim == 1 || moved.is_ok()),
                "{keys:?}: {moved:?} {swapped:?}"
            );
            assert!(moved.iter().flatten().all(|it| it.results.is_some() == is_moved), "{keys:?}");
            assert!(
                !matches!(swapped, Ok(Outcome::Put(put)) if put.applied != is_swapped),
                "{keys:?}"
            );
            heal(&cluster);
            assert_eq!(state(), seen, "{keys:?}");
            winners.push(is_moved);
        }
        assert_eq!((winners.first(), winners.last()), (Some(&false), Some(&true)));
    }
}

#[test]
fn of_serial_moves_in_two_datacenters_one_takes_the_value() {
    let cluster = cluster(ConflictPolicy::Lww);
    set(&cluster, 2, write("m", Some("old"), Serial));
    let [a, b, z] = [(1, "a"), (4, "b"), (5, "z")]
        .map(|(node, to)| run_all(&cluster, node, serial_move(&cluster, ["m", to], Serial)));
    let done: [_; 3] = cluster.world.run(join3(a, b, z)).into();
    let moved = done.map(|it| if it.unwrap()[0].results.is_some() { "old" } else { "" });
    assert_eq!(["a", "b", "z"].map(|key| read(&cluster, 3, key, Serial).0), moved);
    assert_eq!([moved.concat(), read(&cluster, 3, "m", Serial).0], ["old", ""]);
}

#[test]
fn a_move_spares_an_lww_put_that_it_has_not_seen() {
    let cluster = cluster(ConflictPolicy::Lww);
    set(&cluster, 1, write("{k}from", Some("old"), All));
    // A tombstone makes the replicas close timestamps.
    set(&cluster, 1, write("{k}gone", None, All));
    cluster.world.island.lock().insert(NodeId(4));
    set(&cluster, 4, write("{k}from", Some("new"), One));
    cluster.world.pass(60_000);
    let mut delete = part(write("{k}from", None, LocalQuorum));
    let (mut probe, node) = (delete.clone(), Arc::clone(&cluster.nodes[&NodeId(1)]));
    (probe.program, probe.read_only, probe.with_versions) =
        (Program::Requests(Vec::new()), true, true);
    let seen = cluster.world.run(async move { node.transact(context(), probe).await }).unwrap();
    delete.watched = vec![("{k}from".into(), seen.versions[0])];
    let parts = vec![delete, part(write("to", Some("old"), LocalQuorum))];
    cluster.world.run(run_all(&cluster, 1, parts)).unwrap();
    heal(&cluster);
    cluster.world.pass(20_000);
    assert_eq!(["{k}from", "to"].map(|key| read(&cluster, 2, key, All).0), ["new", "old"]);
}

#[test]
fn a_part_that_finds_nothing_to_delete_spares_later_puts_and_concurrent_siblings() {
    for (policy, earlier) in [(ConflictPolicy::Lww, ""), (ConflictPolicy::Siblings, "kept")] {
        let cluster = cluster(policy);
        cluster.world.island.lock().insert(NodeId(4));
        set(&cluster, 4, write("earlier", Some("kept"), One));
        cluster.world.pass(60_000);
        let mut parts = ["earlier", "later"].map(|key| part(write(key, None, LocalQuorum)));
        parts.iter_mut().for_each(|it| it.write_id = Some(WriteId::from_bytes([7; 16])));
        let delete = || cluster.world.run(run_all(&cluster, 1, parts.to_vec())).unwrap();
        let nothing = PutOutcome { existed: Some(false), ..PutOutcome::default() };
        let expected = Some(Results::Outcomes(vec![Outcome::Put(nothing)]));
        delete().iter().for_each(|done| assert_eq!(done.results, expected, "{policy:?}"));
        set(&cluster, 2, write("later", Some("kept"), LocalQuorum));
        for done in delete().iter().filter(|_| policy == ConflictPolicy::Siblings) {
            assert_eq!(done.results, expected);
        }
        heal(&cluster);
        cluster.world.pass(20_000);
        let values = ["earlier", "later"].map(|key| read(&cluster, 2, key, All).0);
        assert_eq!(values, [earlier, "kept"], "{policy:?}");
    }
}
