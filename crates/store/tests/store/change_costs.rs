//! Starts, pulls, resumed watches and expiry events read as much at ten times the data, after any restart.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;

use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Kind, Subkey};
use meridian_crdt::{Actor, Dot, Entry, VnodeClock};
use meridian_store::{Changes, ChangesSince, ExpirySearch, VnodeView};
use meridian_types::{RingPosition, RowName, VnodeId};
use meridian_vfs::{CrashChoice, FaultFs, Op};

use super::pulls::keyspace;
use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    Lww,
    Siblings,
    Typed,
    /// All rows are items of one partition.
    SortKey,
}

const POLICIES: [Policy; 4] = [Policy::Lww, Policy::Siblings, Policy::Typed, Policy::SortKey];

/// All keys have this hash tag, so they share a vnode.
const TAG: &str = "{t}";

/// A store with one table, on a disk that counts reads.
struct Replica {
    policy: Policy,
    disk: MemFs,
    counted: Arc<FaultFs>,
    metadata: MemMetadata,
    store: Store,
    table: Arc<TableDef>,
}

impl Replica {
    fn open(policy: Policy, disk: MemFs, metadata: MemMetadata) -> Self {
        let counted = Arc::new(FaultFs::new(Arc::new(disk.clone())));
        let (fs, shared) = (counted.clone(), Arc::new(metadata.clone()));
        let (store, _) =
            Store::open(fs, Path::new(DIR), shared, identity(1), roomy(), Incarnation(1), NOW)
                .unwrap();
        let (mut catalog, name) = (catalog(), "ks.measured".parse().unwrap());
        let of_rows = match policy {
            Policy::Lww => ConflictPolicy::Lww,
            Policy::Siblings => ConflictPolicy::Siblings,
            Policy::Typed | Policy::SortKey => ConflictPolicy::Typed,
        };
        let version = Version { stamp: Hlc(2), node: NodeId(1) };
        let options = TableOptions { policy: of_rows, ..TableOptions::default() };
        catalog.create_table(&name, options, version).unwrap();
        if policy == Policy::SortKey {
            let set = BTreeMap::from([("sort_key".to_owned(), "lww".to_owned())]);
            catalog.alter_table_settings(&name, &set, &[], version);
        }
        store.join_catalog(&catalog).unwrap();
        let table = store.table(catalog.table(&name).unwrap().id).unwrap();
        Self { policy, disk, counted, metadata, store, table }
    }

    /// Each row takes a block of 4 KiB in the last level.
    fn filled(policy: Policy, rows: usize) -> Self {
        let replica = Self::open(policy, MemFs::new(), MemMetadata::new());
        let mut state = 1_u64;
        let mut noise = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()
        };
        let value = Bytes::from_iter((0..512).flat_map(|_| noise()));
        for n in 0..rows {
            let write = LocalWrite { value: Some(value.clone()), ..LocalWrite::default() };
            replica.store.mint(&replica.row(&n.to_string()), write, NOW).unwrap();
        }
        replica.store.flush().unwrap();
        replica.store.compact(replica.table.id).unwrap();
        replica
    }

    fn row(&self, name: &str) -> RowKey {
        let key = Bytes::from(format!("{TAG}{name}"));
        let name = match self.policy {
            Policy::Lww | Policy::Siblings => key,
            Policy::Typed => RowName::join(&key, &[Kind::Value as u8]),
            Policy::SortKey => {
                let item: Subkey = Position::Item(ConflictPolicy::Lww, name.as_bytes()).subkey();
                RowName::join(TAG.as_bytes(), &item.to_bytes())
            }
        };
        self.store.row_key(&self.table, name)
    }

    fn put(&self, name: &str, expires: Option<Millis>) {
        let write = LocalWrite { expires, ..write("value", WriteContext::None) };
        self.store.mint(&self.row(name), write, NOW).unwrap();
    }

    fn vnode(&self) -> VnodeId {
        self.row("").vnode
    }

    fn clock(&self) -> Arc<VnodeClock> {
        self.store.clock(keyspace(), self.vnode())
    }

    fn after_power_cut(self) -> Self {
        self.store.sync().unwrap();
        let disk = self.disk.crash_clone(CrashChoice::LoseUnsynced);
        Self::open(self.policy, disk, self.metadata.crash_clone())
    }

    fn after_restart(self) -> Self {
        self.store.close().unwrap();
        Self::open(self.policy, self.disk, self.metadata)
    }

    fn after_split(self) -> Self {
        self.store.record_split(1).unwrap();
        Self { store: self.store.split(roomy(), Incarnation(1), NOW).unwrap(), ..self }
    }

    /// The result of some work, and its disk reads.
    fn counting<T>(&self, work: impl FnOnce() -> T) -> (T, u64) {
        let before = self.counted.calls(Op::Read);
        (work(), self.counted.calls(Op::Read) - before)
    }

    fn wanted<'a>(&self, seen: &'a VnodeClock, from: &'a Bytes) -> ChangesSince<'a> {
        let (table, vnode, from) = (self.table.id, self.vnode(), Some(from));
        ChangesSince { table, vnode, seen, prefix: b"", is_key: false, initial: false, from }
    }

    /// The names of the rows that a search for expiries reads, and the next deadline.
    fn expiring(&self, prefix: &str, search: ExpirySearch) -> (Vec<Bytes>, Option<Millis>) {
        let (seen, prefix) = (self.clock(), prefix.as_bytes());
        let (mut names, mut deadline, mut next) = (Vec::new(), None, Some(Bytes::new()));
        while let Some(from) = next {
            let wanted = ChangesSince { initial: true, prefix, ..self.wanted(&seen, &from) };
            let found = self.store.expiring_keys(&wanted, search).unwrap().unwrap();
            for (key, _) in found.page.keys {
                if self.policy != Policy::SortKey {
                    names.push(key.slice(TAG.len()..));
                    continue;
                }
                let token = meridian_types::Partitioner::default().token(&key).high();
                let key = RingPosition { token, key };
                let page = found.view.rows(&key, &VnodeView::SUBKEYS, true, usize::MAX).unwrap();
                for row in page.rows {
                    let Some(Position::Item(_, name)) = Position::of_encoded(&row.subkey) else {
                        panic!("not an item")
                    };
                    names.push(row.subkey.slice_ref(name));
                }
            }
            (deadline, next) = (deadline.or(found.next_deadline), found.page.next);
        }
        (names, deadline)
    }
}

fn roomy() -> StoreOptions {
    StoreOptions { memtable_bytes: 1 << 20, total_memtable_bytes: 8 << 20, ..options() }
}

/// Runs a measurement on 0.25 and 2.5 MB of each policy.
fn assert_costs_follow_the_change(measure: fn(Replica) -> Vec<u64>) {
    for policy in POLICIES {
        let [small, large] = [60, 600].map(|rows| measure(Replica::filled(policy, rows)));
        let is_flat = small.iter().zip(&large).all(|(small, large)| *large <= 2 * small);
        assert!(is_flat, "{policy:?}: {small:?} and {large:?} disk reads");
    }
}

#[test]
fn pulls_and_watches_read_only_the_changes_after_any_restart() {
    assert_costs_follow_the_change(|mut source| {
        let (mut reads, mut clocks) = (Vec::new(), Vec::new());
        let stops = [
            Replica::after_power_cut,
            Replica::after_power_cut,
            Replica::after_restart,
            Replica::after_split,
            Replica::after_power_cut,
        ];
        for (round, stop) in stops.into_iter().enumerate() {
            clocks.push(source.clock());
            source.put(&format!("{round}-new"), None);
            source = stop(source);
            // One puller has been away since the first round, and one only missed this round.
            for (puller, missed) in [(&clocks[0], round + 1), (&clocks[round], 1)] {
                let (store, vnode) = (&source.store, source.vnode());
                let (page, pulled) = source.counting(|| {
                    store.pull_page(keyspace(), vnode, puller, None, false, 1 << 20).unwrap()
                });
                assert_eq!(
                    (page.rows.len(), page.rows_examined, page.next),
                    (missed, missed, None)
                );
                let (changes, watched) = source.counting(|| {
                    store.changes_since(&source.wanted(puller, &Bytes::new())).unwrap()
                });
                let keys = if source.policy == Policy::SortKey { 1 } else { missed };
                assert!(matches!(changes, Changes::Page(page) if page.keys.len() == keys));
                reads.push(pulled + watched);
            }
        }
        reads
    });
}

#[test]
fn pulls_and_watches_read_only_the_changes_after_a_full_compaction() {
    assert_costs_follow_the_change(|source| {
        let puller = source.clock();
        let names = ["0-new", "3-new", "7-new"];
        names.iter().for_each(|name| source.put(name, None));
        source.store.flush().unwrap();
        source.store.compact(source.table.id).unwrap();
        // The restarts empty the caches and the index of recent dots.
        let source = source.after_restart();
        let (page, pulled) = source.counting(|| {
            let (store, vnode) = (&source.store, source.vnode());
            store.pull_page(keyspace(), vnode, &puller, None, false, 1 << 20).unwrap()
        });
        assert_eq!((page.rows.len(), page.next), (names.len(), None));
        let source = source.after_restart();
        let (changes, watched) = source.counting(|| {
            source.store.changes_since(&source.wanted(&puller, &Bytes::new())).unwrap()
        });
        let keys = if source.policy == Policy::SortKey { 1 } else { names.len() };
        assert!(matches!(changes, Changes::Page(page) if page.keys.len() == keys));
        vec![pulled, watched]
    });
}

#[test]
fn a_start_reads_neither_the_rows_nor_each_unflushed_write() {
    let [small, large] = [60, 600].map(|rows| {
        let replica = Replica::filled(Policy::Lww, rows);
        (0..rows).for_each(|n| replica.put(&n.to_string(), None));
        replica.after_power_cut().counted.calls(Op::Read)
    });
    assert!(large <= 2 * small, "{small} and {large} disk reads");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a scoped thread would make a failure hang")]
fn a_pull_does_not_hold_the_vnode_while_it_waits_for_the_disk() {
    for policy in [Policy::Lww, Policy::Siblings] {
        let replica = Replica::filled(policy, 20).after_restart();
        let (store, vnode) = (replica.store.clone(), replica.vnode());
        replica.counted.make_cold(move || {
            let (store, (sender, receiver)) = (store.clone(), mpsc::channel());
            std::thread::spawn(move || sender.send(store.clock(keyspace(), vnode)).is_ok());
            receiver.recv_timeout(Duration::from_secs(60)).expect("the vnode is free");
        });
        let actor = Actor { node: NodeId(2), incarnation: Incarnation(2) };
        let (mut peer, mut rows) = (VnodeClock::default(), Vec::new());
        for n in 1..=10_u64 {
            let dot = Dot::new(actor, n);
            let entry = Entry { dot, stamp: Hlc(n), expires: None, value: Some("pulled".into()) };
            let row = Row::new([entry], Context::default());
            rows.push((replica.table.id, replica.row(&n.to_string()).key, row));
            peer.insert(dot);
        }
        let (changed, reads) =
            replica.counting(|| replica.store.join_pulled(keyspace(), vnode, &rows, &peer));
        assert_eq!(changed.unwrap(), rows.len());
        assert!((1..=rows.len() as u64).contains(&reads), "{policy:?}: {reads} disk reads");
    }
}

fn between(since: u64, now: u64) -> ExpirySearch {
    ExpirySearch { since: NOW.plus(since), now: NOW.plus(now), is_late: false, whole_keys: true }
}

#[test]
fn an_expiry_reads_only_the_row_that_expired() {
    assert_costs_follow_the_change(|replica| {
        replica.put("soon", Some(NOW.plus(2_000)));
        replica.put("later", Some(NOW.plus(9_000)));
        replica.store.flush().unwrap();
        let replica = replica.after_power_cut();
        let late = ExpirySearch { is_late: true, ..between(3_000, 20_000) };
        let searches = [
            (between(0, 500), vec![], Some(2_000)),
            (between(2_000, 2_500), vec!["soon"], Some(9_000)),
            (late, vec!["later"], None),
        ];
        let measure = |(search, names, next): (_, Vec<&str>, Option<u64>)| {
            let ((found, deadline), reads) = replica.counting(|| replica.expiring("", search));
            assert_eq!(found, names);
            assert_eq!(deadline, next.map(|next| NOW.plus(next)));
            reads
        };
        searches.map(measure).into()
    });
}

#[test]
fn many_expiries_come_in_pages_and_only_for_the_watched_keys() {
    let replica = Replica::filled(Policy::Lww, 0);
    let names = BTreeSet::from_iter((0..1_200).map(|n| format!("a{n}")));
    for (name, n) in names.iter().zip(0..) {
        replica.put(name, Some(NOW.plus(1_000 + n % 3 * 1_000)));
    }
    replica.put("b1", Some(NOW.plus(2_000)));
    replica.put("b2", Some(NOW.plus(6_000)));
    replica.put("a-later", Some(NOW.plus(8_000)));
    let (mut found, deadline) = replica.expiring(&format!("{TAG}a"), between(0, 4_000));
    found.sort();
    assert!(found.iter().eq(&names), "{} keys", found.len());
    assert_eq!(deadline, Some(NOW.plus(8_000)));
}
