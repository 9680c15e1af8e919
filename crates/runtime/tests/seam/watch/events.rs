//! Keyspace events from a replica that has missed a command.

use futures::future::{Either, select};
use meridian_service::{Interpreter, Program, Slot, Transaction};
use meridian_types::RowName;

use super::*;
use crate::counts::{create, sets};
use crate::evaluation::transact;
use crate::paused_replica::change;

/// A command assigns its name to the key `k`, and labels the write with it.
struct Labeller;

impl Interpreter for Labeller {
    fn run(&self, _: &TableName, name: &Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
        slot.run(change("k", Step::new(Operation::Set(name.clone())), LocalQuorum))?;
        slot.label(&"k".into(), name.clone());
        Ok(Bytes::new())
    }
}

fn run(cluster: &Cluster, name: &'static str, level: ConsistencyLevel) {
    let program = Program::Commands(name.into());
    transact(cluster, 1, Transaction::new(sets(), vec!["k".into()], program, level));
}

/// The events on node 3, which misses the command `first` and then sees `next` happen.
fn events_after(next: impl FnOnce(&Cluster)) -> Vec<String> {
    let cluster = Cluster::of(3);
    create(&cluster);
    cluster.nodes.values().for_each(|node| node.set_interpreter(Arc::new(Labeller)));
    cluster.world.pass(30_000);
    let mut mirror = Mirror::new(WatchedKeys::ALL, false);
    (mirror.watch.table, mirror.watch.summaries) = (sets(), true);
    mirror.connect(&cluster, 3).unwrap();
    *cluster.world.lost.lock() = Some(compares_clocks);
    cluster.world.island.lock().insert(NodeId(3));
    run(&cluster, "first", LocalQuorum);
    cluster.world.island.lock().clear();
    next(&cluster);
    let (mut stream, mut time) = (mirror.stream.unwrap(), cluster.world.sleep(60_000));
    let mut events = cluster.world.run(async move {
        let mut events = Vec::new();
        while let Either::Left((event, _)) = select(stream.next(), &mut time).await {
            if let WatchEvent::Change(change) = event.unwrap()
                && let WatchedState::Plain(writes) = change.state
            {
                events.extend(writes.iter().map(|it| text(&it.value)));
            }
        }
        events
    });
    // The subscriber's node drops repetitions too.
    let mut known = std::collections::BTreeSet::new();
    events.retain(|it| known.insert(it.clone()));
    events.iter().map(|it| it.split_once(' ').unwrap().1.to_owned()).collect()
}

#[test]
fn a_command_does_not_overtake_one_that_the_replica_missed() {
    let events = events_after(|cluster| run(cluster, "second", ConsistencyLevel::One));
    assert_eq!(events, ["first", "second"]);
}

#[test]
fn a_row_from_read_repair_has_no_event_of_its_own() {
    let events = events_after(|cluster| {
        let [holder, lagging] = [1, 3].map(|node| cluster.nodes[&NodeId(node)].store());
        let name = RowName::join(b"k", &Operation::Set(Bytes::new()).subkey(None).to_bytes());
        let row = holder.row_key(holder.catalog().table(&sets()).unwrap(), name);
        let held = holder.read(&row).unwrap();
        assert_eq!(held.row.entries().len(), 1);
        lagging.join(&row, &held.row, &held.row.full_context(&held.clock)).unwrap();
    });
    assert_eq!(events, ["first"]);
}
