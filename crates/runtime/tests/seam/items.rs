//! Tables with sort keys in two datacenters, with partitions and tombstone collection.

use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;
use meridian_service::DataReply;
use meridian_store::Verifying;
use meridian_types::VnodeId;
use meridian_wire::client::{DataOperation, Defaults};
use meridian_wire::operations::{AdminOperation as Admin, CreateSortedTableRequest};
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{self, Item, ItemWrite, ReadItemsRequest, SortKeyRange, WriteItemsRequest};

use super::across_slots::context;
use super::*;

pub(super) const TABLE: &str = "geo.items";
/// The only node of the second datacenter.
pub(super) const FAR: u32 = 4;

pub(super) struct Partition(pub(super) Cluster);

pub(super) fn on(key: u8, action: Action) -> ItemWrite {
    let mut write = ItemWrite::default();
    (write.sort_key, write.action) = (vec![key].into(), Some(action));
    write
}

pub(super) fn put(key: u8, value: &str) -> ItemWrite {
    on(key, Action::Put(value.to_owned().into()))
}

pub(super) fn expiring(mut put: ItemWrite, millis: u64) -> ItemWrite {
    put.expiry = Some(v1::Expiry { kind: v1::expiry::Kind::After.into(), millis });
    put
}

pub(super) fn delete_range(start: u8, end: u8) -> ItemWrite {
    let (mut range, mut write) = (SortKeyRange::default(), ItemWrite::default());
    (range.start, range.end) = (vec![start].into(), Some(vec![end].into()));
    write.action = Some(Action::DeleteRange(range));
    write
}

impl Partition {
    pub(super) fn new(policy: &str) -> Self {
        let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 1)];
        let mut cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 1)], SyncPolicy::Always);
        cluster.world.pass(30_000);
        cluster.collects = true;
        for node in (1..=FAR).map(NodeId) {
            cluster.stop(node);
            cluster.start(node, 1);
            cluster.world.pass(5_000);
        }
        let (table, policy) = (TABLE.to_owned(), Some(policy.to_owned()));
        let create = CreateSortedTableRequest { table, policy, ..Default::default() };
        let (node, call) = (Arc::clone(&cluster.nodes[&NodeId(1)]), Admin::to_call(&create, None));
        cluster.world.run(async move { node.admin(context(), call).await }).unwrap();
        Self(cluster)
    }

    fn start<O: DataOperation + Clone>(
        &self,
        node: u32,
        request: O,
    ) -> impl Future<Output = Result<DataReply, RequestError>> + use<O> {
        let defaults = Defaults {
            consistency: ConsistencyLevel::LocalQuorum,
            page_rows: 100,
            now: self.0.world.wall(),
        };
        let (node, call) =
            (Arc::clone(&self.0.nodes[&NodeId(node)]), request.to_call(&defaults, None));
        async move { node.data(context(), call?, Box::new(request)).await }
    }

    pub(super) fn call<O: DataOperation + Clone>(
        &self,
        node: u32,
        request: &O,
    ) -> Result<O::Response, RequestError> {
        O::response_of(self.0.world.run(self.start(node, request.clone()))?.response)
    }

    /// Sends requests at the same moment, and returns the positions of their failed conditions.
    pub(super) fn write_together(
        &self,
        node: u32,
        requests: &[Vec<ItemWrite>],
    ) -> Vec<Result<Vec<u32>, RequestError>> {
        self.0.world.pass(5);
        let calls = requests.iter().cloned().map(|writes| {
            let mut request = WriteItemsRequest::default();
            (request.table, request.partition, request.writes) =
                (TABLE.into(), "room".into(), writes);
            self.start(node, request)
        });
        let replies = self.0.world.run(futures::future::join_all(calls)).into_iter();
        replies.map(|reply| Ok(WriteItemsRequest::response_of(reply?.response)?.failed)).collect()
    }

    fn try_write(&self, node: u32, writes: Vec<ItemWrite>) -> Result<Vec<u32>, RequestError> {
        self.write_together(node, &[writes]).remove(0)
    }

    pub(super) fn write(&self, node: u32, writes: impl IntoIterator<Item = ItemWrite>) {
        assert_eq!(self.try_write(node, Vec::from_iter(writes)), Ok(Vec::new()));
    }

    pub(super) fn items(&self, node: u32, reverse: bool) -> Vec<Item> {
        let (mut request, mut items) = (ReadItemsRequest::default(), Vec::new());
        (request.table, request.partition) = (TABLE.into(), "room".into());
        (request.reverse, request.limit, request.with_context) = (reverse, 70, true);
        loop {
            let page = self.call(node, &request).unwrap();
            items.extend(page.items);
            request.cursor = page.next;
            if request.cursor.is_none() {
                return items;
            }
        }
    }

    /// The sort keys and values, which must be the same in both directions.
    fn shown(&self, node: u32) -> BTreeSet<(u8, String)> {
        let (items, backwards) = (self.items(node, false), self.items(node, true));
        assert!(items.is_sorted_by(|one, next| one.sort_key < next.sort_key));
        assert!(items.iter().map(|it| &it.values).eq(backwards.iter().rev().map(|it| &it.values)));
        let values =
            items.iter().flat_map(|item| item.values.iter().map(|it| (item.sort_key[0], it)));
        values.map(|(key, it)| (key, String::from_utf8(it.value.to_vec()).unwrap())).collect()
    }

    #[track_caller]
    fn expect(&self, values: &[(u8, &str)]) {
        for node in 1..=FAR {
            assert_eq!(self.shown(node), values.iter().map(|it| (it.0, it.1.to_owned())).collect());
        }
    }

    pub(super) fn split(&self) {
        self.0.world.pass(1_000);
        self.0.world.island.lock().insert(NodeId(FAR));
    }

    pub(super) fn heal(&self) {
        self.0.world.island.lock().clear();
        self.0.world.pass(40_000);
    }

    fn stored_rows(&self, node: &Node) -> usize {
        let table = node.store().catalog().table(&TABLE.parse().unwrap()).cloned().unwrap();
        let vnode: VnodeId = node.store().vnode_of(b"room");
        let (keyspace, table, cut) = (table.keyspace, Some(table.id), self.0.world.wall());
        let part =
            Verifying { keyspace, vnode, table, cut, after: None, until: None, listed: false };
        node.store().digest_part(&part).unwrap().unwrap_or_default().rows
    }

    /// Waits until only the visible items are stored. Readers must notice nothing.
    fn collect(&self) {
        let (shown, items) = (self.shown(1), self.items(1, false).len());
        let stored = || Vec::from_iter(self.0.nodes.values().map(|node| self.stored_rows(node)));
        for _ in 0..30 {
            if stored() != [items; 4] {
                self.0.world.pass(60_000);
                assert_eq!((&self.shown(2), &self.shown(FAR)), (&shown, &shown));
            }
        }
        assert_eq!(stored(), [items; 4]);
    }
}

#[test]
fn deletes_remove_exactly_the_siblings_that_their_datacenter_had() {
    let (partition, mut random) = (Partition::new("siblings"), SplitMix64::new(58));
    let mut common = BTreeSet::new();
    for round in 0..6 {
        partition.split();
        let mut sides = [common.clone(), common.clone()];
        for step in 0..8 {
            let (side, mut writes) = (random.index(2), Vec::new());
            for part in 0..3 {
                let [start, length] = [100, 150].map(|it| u8::try_from(random.below(it)).unwrap());
                let (keys, value) = (start..start + length, format!("{round}.{step}.{part}"));
                if random.below(2) == 0 {
                    writes.extend(keys.clone().map(|key| put(key, &value)));
                    sides[side].extend(keys.map(|key| (key, value.clone())));
                } else {
                    writes
                        .extend([delete_range(start, keys.end), on(length, Action::Delete(true))]);
                    sides[side].retain(|(key, _)| !keys.contains(key) && *key != length);
                }
            }
            partition.write([1, FAR][side], writes);
            assert_eq!(partition.shown([2, FAR][side]), sides[side], "{round}.{step}");
        }
        partition.heal();
        common = &(&sides[0] & &sides[1]) | &(&(&sides[0] | &sides[1]) - &common);
        assert_eq!((&partition.shown(3), &partition.shown(FAR)), (&common, &common), "{round}");
    }
    partition.collect();
}

#[test]
fn the_last_write_wins_even_if_it_deletes_or_expires() {
    let partition = Partition::new("lww");
    partition.write(1, (10..100).map(|key| put(key, "old")));
    partition.split();
    partition.write(FAR, [1, 2, 3, 10, 90].map(|key| put(key, "early")));
    let deletes = [on(2, Action::Delete(true)), on(4, Action::Delete(true)), delete_range(10, 99)];
    partition.write(1, deletes.into_iter().chain([put(1, "late"), expiring(put(3, "brief"), 500)]));
    partition.write(FAR, [put(4, "last"), expiring(put(5, "brief"), 500)]);
    partition.heal();
    partition.expect(&[(1, "late"), (4, "last"), (10, "early"), (90, "early"), (99, "old")]);
    partition.collect();
}

#[test]
fn a_range_delete_does_not_undo_the_delete_of_an_item() {
    let partition = Partition::new("lww");
    partition.write(1, (10..100).map(|key| put(key, "old")));
    partition.split();
    partition.write(FAR, [11, 90, 91].map(|key| put(key, "early")));
    partition.write(1, [11, 90].map(|key| on(key, Action::Delete(true))));
    partition.write(1, [delete_range(10, 99)]);
    partition.heal();
    partition.expect(&[(91, "early"), (99, "old")]);
    partition.collect();
}

#[test]
fn an_item_has_its_own_context_conditions_and_deadlines() {
    let partition = Partition::new("siblings");
    partition.write(1, [put(1, "a"), put(1, "b"), put(2, "c"), expiring(put(2, "brief"), 500)]);
    let read = partition.items(2, false).remove(0);
    partition.write(3, [put(1, "unseen")]);
    let [mut resolved, mut stale, mut foreign, mut new] = [1, 1, 2, 3].map(|key| put(key, "ab"));
    (resolved.context, foreign.context) = (read.context.clone(), read.context);
    (stale.if_version, new.condition) = (Some(read.version), v1::Condition::Absent.into());
    assert!(partition.try_write(1, vec![new.clone(), foreign]).is_err());
    assert_eq!(partition.try_write(1, vec![new.clone(), stale.clone()]), Ok(vec![1]));
    let too_many = (0..=100).map(|n| put(9, &n.to_string())).collect();
    assert_eq!(partition.try_write(1, too_many), Err(RequestError::Siblings { count: 100 }));
    partition.write(FAR, [resolved]);
    partition.0.world.pass(1_000);
    partition.expect(&[(1, "ab"), (1, "unseen"), (2, "c")]);

    stale.if_version = Some(partition.items(3, false).remove(0).version);
    partition.write(2, [stale, new.clone()]);
    assert_eq!(partition.try_write(1, vec![new]), Ok(vec![0]));
    partition.0.world.pass(1_000);
    partition.expect(&[(1, "ab"), (2, "c"), (3, "ab")]);
}

#[test]
fn a_merge_function_resolves_each_item() {
    let partition = Partition::new("merge:max");
    partition.write(1, [put(1, "3"), put(1, "7"), put(1, "5"), put(2, "1")]);
    partition.0.world.pass(1_000);
    partition.expect(&[(1, "7"), (2, "1")]);
}

#[test]
fn a_range_tombstone_removes_exactly_the_writes_of_an_item_that_it_saw() {
    let mut room = Partition::new("merge:union-json");
    let change = |number: u32| put(20, &format!("[{number}]"));
    // Beyond 16 items, only the range tombstone hides them.
    room.write(1, (0..20).map(|key| put(key, "[]")).chain((0..7).map(change)));
    room.split();
    room.write(FAR, [delete_range(0, 21)]);
    (7..200).for_each(|number| room.write(1, [change(number)]));
    room.0.world.pass(1_000);
    for node in (1..=FAR).map(NodeId) {
        room.0.stop(node);
        room.0.start(node, 2);
        room.0.world.pass(5_000);
    }
    room.heal();
    room.0.world.pass(600_000);
    room.expect(&[(20, &format!("{:?}", Vec::from_iter(7..200)).replace(' ', ""))]);
}

#[test]
fn a_serial_delete_that_found_no_items_removes_none_when_it_is_repeated() {
    let partition = Partition::new("lww");
    let mut request = WriteItemsRequest::default();
    (request.table, request.partition) = (TABLE.into(), "room".into());
    (request.writes, request.write_id) = (vec![delete_range(0, 9)], Some(vec![1; 16].into()));
    request.consistency = v1::Consistency::Serial.into();
    assert!(partition.call(1, &request).unwrap().applied);
    partition.write(1, [put(1, "kept")]);
    partition.0.world.pass(1_000);
    assert!(partition.call(2, &request).unwrap().applied);
    partition.expect(&[(1, "kept")]);
}
