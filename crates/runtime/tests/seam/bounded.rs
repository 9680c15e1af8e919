//! Bounded counters while datacenters come and go, replicas fail and tombstones are collected.

use meridian_crdt::typed::Operation;
use meridian_service::{Change, ChangeLayout, LayoutEdit, LayoutStep, Shows, Step};
use meridian_store::Verifying;
use meridian_types::ConsistencyLevel::{LocalQuorum, Quorum};
use meridian_types::VnodeId;
use meridian_wire::client::{DataOperation, Defaults};
use meridian_wire::operations::{AdminOperation as Admin, ReclaimBoundedRequest};
use meridian_wire::v1::{AddBoundedRequest, BoundedRefusal, BoundedResponse};

use super::across_slots::context;
use super::counts::{create, sets};
use super::*;

/// The only node of the second datacenter.
const FAR: u32 = 4;

pub(super) struct Stock(pub(super) Cluster);

impl Stock {
    fn new(replication: &[(&str, u8)]) -> Self {
        let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 1)];
        let cluster = Cluster::replicated(&dcs, replication, SyncPolicy::Always);
        create(&cluster);
        cluster.world.pass(30_000);
        Self(cluster)
    }

    fn add_at(
        &self,
        node: u32,
        amount: i64,
        consistency: ConsistencyLevel,
    ) -> Result<BoundedResponse, RequestError> {
        self.0.world.run(self.adding(node, amount, consistency))
    }

    fn adding(
        &self,
        node: u32,
        amount: i64,
        consistency: ConsistencyLevel,
    ) -> impl Future<Output = Result<BoundedResponse, RequestError>> + Send + use<> {
        let mut request = AddBoundedRequest::default();
        (request.table, request.key, request.amount) = (sets().to_string(), "tea".into(), amount);
        let defaults = Defaults { consistency, page_rows: 1, now: self.0.world.wall() };
        let (node, call) =
            (Arc::clone(&self.0.nodes[&NodeId(node)]), request.to_call(&defaults, None));
        async move {
            AddBoundedRequest::response_of(
                node.data(context(), call?, Box::new(request)).await?.response,
            )
        }
    }

    pub(super) fn add(&self, node: u32, amount: i64) -> (BoundedRefusal, i64) {
        let response = self.add_at(node, amount, LocalQuorum).unwrap();
        self.0.world.pass(100);
        (response.refusal(), response.value)
    }

    fn replicate_far(&self, replicas: u8) {
        let edits = vec![LayoutEdit::Replicas { keyspace: "geo".to_owned(), replicas }];
        let (datacenter, step) = (Some("far".to_owned()), LayoutStep::Commit);
        let change = ChangeLayout { datacenter, edits, step, ..ChangeLayout::default() };
        self.0.world.run(self.0.call(1, Request::ChangeLayout(change))).unwrap();
    }

    pub(super) fn reclaim(&self, node: u32) -> Result<u64, RequestError> {
        let request = ReclaimBoundedRequest { table: sets().to_string(), cursor: None };
        let (node, call) =
            (Arc::clone(&self.0.nodes[&NodeId(node)]), Admin::to_call(&request, None));
        let reply = self.0.world.run(async move { node.admin(context(), call).await })?;
        Ok(ReclaimBoundedRequest::decode_response(reply).unwrap().amount)
    }

    fn change(&self, operation: Operation) {
        let change = Change {
            table: sets(),
            key: "tea".into(),
            kind: None,
            replaces: false,
            condition: None,
            steps: vec![Step::new(operation)],
            pop: None,
            shows: Shows::Nothing,
            consistency: LocalQuorum,
            write_id: None,
        };
        self.0.world.run(self.0.call(1, Request::Change(change))).unwrap();
    }

    /// The number of rows on all nodes together.
    fn rows(&self) -> usize {
        let mut rows = 0;
        for store in self.0.nodes.values().map(|node| node.store()) {
            let table = store.catalog().table(&sets()).cloned().unwrap();
            let (keyspace, table, cut) = (table.keyspace, Some(table.id), self.0.world.wall());
            for vnode in (0..1 << VNODE_BITS).map(VnodeId) {
                let part = Verifying {
                    keyspace,
                    vnode,
                    table,
                    cut,
                    after: None,
                    until: None,
                    listed: false,
                };
                rows += store.digest_part(&part).unwrap().unwrap_or_default().rows;
            }
        }
        rows
    }
}

#[test]
fn a_datacenter_joins_gets_a_share_and_leaves_it_behind() {
    let stock = Stock::new(&[("dc", 3)]);
    stock.add(1, 101);
    assert!(stock.add_at(FAR, -1, LocalQuorum).is_err());
    assert_eq!(stock.add_at(FAR, -1, Quorum).unwrap().available, 100);
    stock.replicate_far(1);
    stock.0.world.pass(120_000);
    assert_eq!(stock.add(FAR, -1), (BoundedRefusal::None, 99));
    assert_eq!(stock.reclaim(1), Ok(0));
    stock.replicate_far(0);
    assert!(matches!(stock.reclaim(FAR), Err(RequestError::InvalidArgument { .. })));
    stock.0.world.pass(120_000);
    assert_eq!([FAR, 2].map(|node| stock.reclaim(node)), [Ok(49), Ok(0)]);
    assert_eq!(stock.add(3, -99), (BoundedRefusal::None, 0));
}

#[test]
fn one_gift_serves_all_waiting_buyers() {
    let stock = Stock::new(&[("dc", 3), ("far", 1)]);
    stock.add(1, 120);
    stock.0.world.sent.lock().clear();
    let buyers = (0..130).map(|_| stock.adding(FAR, -1, LocalQuorum));
    let replies = stock.0.world.run(futures::future::join_all(buyers));
    let refusals = Vec::from_iter(replies.into_iter().map(|it| it.unwrap().refusal()));
    let count = |refusal| refusals.iter().filter(|it| **it == refusal).count();
    assert_eq!([BoundedRefusal::None, BoundedRefusal::SoldOut].map(count), [120, 10]);
    let sent = stock.0.world.sent.lock();
    let asks = |message: &[u8]| String::from_utf8_lossy(message).contains("BoundedCounters/Give");
    assert_eq!(sent.iter().filter(|it| it.0 == NodeId(FAR) && asks(&it.2)).count(), 1);
}

#[test]
fn steady_demand_is_not_refused_although_replicas_restart() {
    let mut stock = Stock::new(&[("dc", 3), ("far", 1)]);
    stock.add(1, 91);
    for value in (1..91).rev() {
        if value % 25 == 0 {
            stock.0.cut(NodeId((value / 25).try_into().unwrap()), 1);
            stock.0.world.pass(10_000);
        }
        assert_eq!(stock.add(2, -1), (BoundedRefusal::None, value));
    }
    let last = [(BoundedRefusal::None, 0), (BoundedRefusal::SoldOut, 0)];
    assert_eq!([2, FAR].map(|node| stock.add(node, -1)), last);
}

#[test]
fn a_counter_that_ends_during_a_partition_is_collected() {
    let mut stock = Stock::new(&[("dc", 3), ("far", 1)]);
    stock.0.collects = true;
    for node in (1..=FAR).map(NodeId) {
        stock.0.stop(node);
        stock.0.start(node, 1);
        stock.0.world.pass(5_000);
    }
    let world = &stock.0.world;
    for end in [Operation::Expire(Some(world.wall().plus(5_000))), Operation::Clear] {
        assert_eq!(stock.add(1, 10), (BoundedRefusal::None, 10));
        *world.island.lock() = [NodeId(FAR)].into();
        stock.change(end);
        assert_eq!(stock.add(FAR, -1), (BoundedRefusal::None, 9));
        world.island.lock().clear();
        let is_collected = (0..30).any(|_| {
            world.pass(60_000);
            stock.0.nodes.values().for_each(|node| node.store().sync().unwrap());
            assert!((1..=FAR).all(|node| stock.add(node, -1) == (BoundedRefusal::SoldOut, 0)));
            stock.rows() == 0
        });
        assert!(is_collected, "{} rows stay", stock.rows());
    }
}
