//! The separate serial values of the first release move into their rows, and no value is lost.

use meridian_register::{
    Ballot, Encoded, KeyState, Lineage, Membership, ProposerId, Scope, Vote, Votes,
};
use meridian_runtime::Host;
use meridian_service::{Condition, Diagnose, Scan};
use meridian_types::WriteId;

use super::serial::done;
use super::serial_rows::Table;
use super::*;

use ConsistencyLevel::{All, LocalSerial, Quorum, Serial};

/// The node without replicas. While it is down, only requests convert keys.
const WITNESS: NodeId = NodeId(8);

/// The ID of the last write of every separate value.
const LAST_WRITE: WriteId = WriteId(Uuid::from_bytes([7; 16]));

fn cluster() -> Cluster {
    let dcs = [(DcId(1), "dc", 4), (DcId(2), "far", 3), (DcId(3), "witness", 1)];
    Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::default())
}

/// A register as a client of the first release has left it.
#[derive(Clone, Copy)]
struct Separate {
    key: &'static str,
    /// `None` after a delete.
    value: Option<&'static str>,
    level: ConsistencyLevel,
    coordinator: u32,
}

const fn serial(key: &'static str, value: &'static str) -> Separate {
    Separate { key, value: Some(value), level: Serial, coordinator: 1 }
}

impl Table<'_> {
    /// Stores the votes of all acceptors.
    fn store_separate(&self, Separate { key, value, level, coordinator }: Separate) {
        let (cluster, coordinator) = (self.cluster, NodeId(coordinator));
        let store = cluster.nodes[&coordinator].store();
        let row = store.row_key(store.catalog().table(&self.name).unwrap(), key.into());
        let mut neighbours = (0..).map(|number: u32| number.to_string());
        let neighbour = neighbours.find(|it| store.vnode_of(it.as_bytes()) == row.vnode).unwrap();
        cluster.put(coordinator.0, &neighbour, "starts the group", level);
        cluster.world.pass(2_000);

        let cell = |value: &str| [&[1, 0][..], &5u64.to_be_bytes(), value.as_bytes()].concat();
        let lineage = Lineage::new(if value.is_some() { 1 } else { 2 }, vec![LAST_WRITE]);
        let state = KeyState { value: value.map(|it| cell(it).into()), lineage };
        let proposer = ProposerId { node: coordinator, incarnation: Incarnation(1), call: 0 };
        let counter = cluster.hosts[&coordinator].wall().0;
        let scope = if level == Serial { Scope::Cluster } else { Scope::Datacenter };
        let dc_of = |node: &NodeId| cluster.topology.node(*node).unwrap().dc;
        let vote = |seat: Option<Bytes>, _| {
            let epoch = seat.and_then(|it| Membership::from_bytes(&it).unwrap().seat.epoch());
            let votes = epoch.map(|epoch| {
                let ballot = Ballot { epoch, counter, proposer };
                Votes { promised: Some(ballot), vote: Some(Vote { ballot, value: state.clone() }) }
            });
            Ok((votes.map(|it| it.to_bytes()), ()))
        };
        for (node, (_, metadata)) in &cluster.disks {
            if level == Serial || dc_of(node) == dc_of(&coordinator) {
                let registers = Registers::in_memory(metadata, Incarnation(1)).unwrap();
                registers.answer(&row, scope as u8, vote).unwrap();
            }
        }
    }

    /// The keys and values of the companion table, if there is one.
    fn displaced(&self) -> Vec<String> {
        let catalog = self.cluster.nodes[&NodeId(1)].store().catalog();
        let start = format!("{}-displaced-", self.name);
        let Some(def) = catalog.tables().find(|def| def.name.as_str().starts_with(&start)) else {
            return Vec::new();
        };
        let (table, prefix, consistency) = (def.name.clone(), Bytes::new(), All);
        let scan = Scan { table, cursor: None, limit: 99, prefix, with_values: true, consistency };
        let Outcome::Page(page) = self.cluster.ask(1, Request::Scan(scan)).unwrap() else {
            panic!("a scan answers a scan");
        };
        let mut shown = Vec::from_iter(page.rows.iter().map(|row| {
            let key = str::from_utf8(&row.key).unwrap().split_once('/').unwrap().0;
            format!("{key}={}", str::from_utf8(&row.values[0].value).unwrap())
        }));
        shown.sort_unstable();
        shown
    }
}

impl Cluster {
    /// Starts the replicas on their separate values, and leaves the witness down.
    fn upgrade_replicas(&mut self) {
        (1..=WITNESS.0).for_each(|node| self.stop(NodeId(node)));
        (1..WITNESS.0).for_each(|node| self.start(NodeId(node), 1));
        self.world.pass(15_000);
    }

    /// The number of findings of `doctor` that contain a text.
    fn findings_with(&self, text: &str) -> usize {
        let Ok(Outcome::Diagnosis(found)) =
            self.ask(1, Request::Diagnose(Diagnose { here: false }))
        else {
            panic!("no diagnosis");
        };
        found.findings.keys().filter(|finding| finding.what.contains(text)).count()
    }
}

#[test]
fn idle_keys_convert_in_the_background_and_every_value_survives() {
    let mut cluster = cluster();
    let names = cluster.table_of_each_policy().map(|table| {
        for key in ["both", "equal", "deleted"] {
            table.write(2, table.put(key, "plain", All));
        }
        for separate in [
            serial("only", "serial"),
            serial("both", "serial"),
            serial("equal", "plain"),
            Separate { value: None, ..serial("deleted", "") },
            Separate { level: LocalSerial, ..serial("local", "dc") },
            Separate { level: LocalSerial, coordinator: 5, ..serial("local", "far") },
            Separate { level: LocalSerial, ..serial("held", "dc") },
            Separate { level: LocalSerial, coordinator: 5, value: None, key: "held" },
        ] {
            table.store_separate(separate);
        }
        table.name
    });
    cluster.upgrade_replicas();
    assert_eq!(cluster.findings_with("is converting"), 4);
    cluster.start(WITNESS, 1);
    cluster.world.pass(60_000);
    assert_eq!(["is converting", "-displaced-"].map(|it| cluster.findings_with(it)), [0, 4]);
    for name in names {
        let table = Table { cluster: &cluster, name };
        for (key, value) in [
            ("only", "serial"),
            ("both", "serial"),
            ("equal", "plain"),
            ("deleted", "plain"),
            ("held", "dc"),
        ] {
            table.shows(1, key, All, &[value]);
            table.shows(5, key, Serial, &[value]);
        }
        assert!(!table.create(1, "local", "again", LocalSerial), "{}", table.name);
        assert_eq!(table.displaced(), ["both=plain", "local=dc", "local=far"], "{}", table.name);
    }
}

#[test]
fn a_request_converts_its_key_first_and_a_held_lock_stays_held() {
    let mut cluster = cluster();
    let keys = ["a", "b", "c", "d", "e", "f", "g"];
    let names = cluster.table_of_each_policy().map(|table| {
        keys.into_iter().for_each(|key| table.store_separate(serial(key, "holder")));
        table.store_separate(serial("retried", "holder"));
        table.name
    });
    cluster.upgrade_replicas();
    for name in names {
        let table = Table { cluster: &cluster, name };
        for (node, key) in (1..).zip(keys) {
            table.shows(node, key, Quorum, &[]);
            assert!(!table.create(node, key, "rival", Serial), "{key} of {}", table.name);
            table.shows(node, key, Quorum, &["holder"]);
            assert!(table.delete(key, Serial, None) && table.create(node, key, "next", Serial));
        }
        // The write that took the lock must not be reported as refused.
        let mut retry = table.put("retried", "holder", Serial);
        (retry.condition, retry.item.write_id) = (Some(Condition::Absent), Some(LAST_WRITE));
        match cluster.ask(2, Request::Put(retry)) {
            Ok(outcome) => assert!(done(outcome).applied, "{}", table.name),
            Err(error) => assert_eq!(error.effect(), Effect::Unknown, "{error}"),
        }
        assert_eq!(table.displaced(), [""; 0]);
    }
    assert_eq!(cluster.findings_with("is converting"), 4);
}

#[test]
fn a_key_is_refused_while_a_replica_that_may_have_another_value_is_down() {
    let mut cluster = cluster();
    let names = cluster.table_of_each_policy().map(|table| {
        table.store_separate(serial("lock", "holder"));
        table.name
    });
    cluster.upgrade_replicas();
    cluster.stop(NodeId(7));
    cluster.world.pass(10_000);
    for name in names.clone() {
        let table = Table { cluster: &cluster, name };
        let error = cluster.ask(1, Request::Put(table.put("lock", "rival", Serial))).unwrap_err();
        assert!(error.to_string().contains("is not converted yet"), "{error}");
        assert_eq!(error.effect(), Effect::NotApplied, "{error}");
    }
    cluster.start(NodeId(7), 2);
    cluster.world.pass(15_000);
    for name in names {
        Table { cluster: &cluster, name }.shows(1, "lock", Serial, &["holder"]);
    }
}

#[test]
fn a_typed_copy_goes_if_an_older_node_deleted_the_value_before_the_handover() {
    let mut cluster = cluster();
    let [.., typed] = cluster.table_of_each_policy();
    typed.store_separate(serial("lock", "holder"));
    let name = typed.name;
    cluster.upgrade_replicas();
    let typed = Table { cluster: &cluster, name };
    typed.shows(1, "lock", Serial, &["holder"]);
    // This takes the place of the handover.
    typed.store_separate(Separate { value: None, ..serial("lock", "") });
    typed.shows(2, "lock", Serial, &[]);
    assert!(typed.create(3, "lock", "next", Serial));
}
