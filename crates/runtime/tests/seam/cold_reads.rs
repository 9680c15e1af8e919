//! Counts the disk reads of requests on uncached keys, and how many of them are in flight together.

use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{
    AtomicBatch, Batch, Change, Condition, CreateTable, Delete, Interpreter, KeyPart, MultiGet,
    Program, ReadKey, Shows, Slot, Step, TableWrite, Transaction,
};
use meridian_types::ConsistencyLevel::{All, LocalQuorum};
use meridian_types::{ConflictPolicy, RowName};
use meridian_wire::client::{DataOperation, Defaults};
use meridian_wire::operations::{AdminOperation, CreateIndexRequest, CreateSortedTableRequest};
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{ItemWrite, QueryIndexRequest, ReadItemsRequest, WriteItemsRequest};
use parking_lot::Mutex;

use super::across_slots::context;
use super::evaluation::transact;
use super::*;

const KEYS: usize = 64;
/// Each such value fills a block.
const VALUE_BYTES: usize = 9 << 10;
/// Fewer than the keys that share a slot, so that no step can read those in turn. Leaders, their
/// followers and third replicas each start at two different times, and a key can take three reads.
const MAX_IN_SERIES: usize = KEYS / 2 - 1;

/// The reads of each job, by millisecond and node. Job 0 stands for all that is no job.
type Reads = BTreeMap<u64, BTreeMap<NodeId, BTreeMap<u64, usize>>>;

/// What a request has cost the disks of all nodes.
#[derive(Clone, Copy, Debug)]
struct Cost {
    reads: usize,
    /// The jobs of one millisecond run together; all other reads run one after another.
    in_series: usize,
    most_in_flight: usize,
}

/// A cluster with one more table, and disks without a page cache.
struct Cold {
    cluster: Cluster,
    reads: Arc<Mutex<Reads>>,
}

fn table() -> TableName {
    "geo.cold".parse().unwrap()
}

/// Half of the keys share a slot, and so the lock of a vnode.
fn keys() -> Vec<Bytes> {
    let key = |n| if n < KEYS / 2 { format!("{{tag}}{n:02}") } else { format!("key{n}") };
    (0..KEYS).map(|n| key(n).into()).collect()
}

fn document(bytes: usize) -> Bytes {
    format!(r#"{{"n":1,"text":"{}"}}"#, "x".repeat(bytes)).into()
}

fn item(key: Bytes, value: Option<Bytes>) -> PutItem {
    PutItem { key, value, expiry: Expiry::Never, context: None, write_id: None }
}

fn put_if(key: Bytes, condition: Option<Condition>) -> Request {
    let item = item(key, Some(document(VALUE_BYTES)));
    let consistency = LocalQuorum;
    Request::Put(Put { table: table(), item, condition, consistency, with_context: false })
}

fn get_of(key: Bytes) -> Request {
    Request::Get(Get { table: table(), key, consistency: LocalQuorum, with_context: false })
}

fn change(key: Bytes, step: Step) -> Request {
    Request::Change(Change {
        table: table(),
        key,
        kind: None,
        replaces: false,
        condition: None,
        steps: vec![step],
        pop: None,
        shows: Shows::Nothing,
        consistency: LocalQuorum,
        write_id: None,
    })
}

fn read_key(key: Bytes, part: KeyPart) -> Request {
    Request::ReadKey(ReadKey { table: table(), key, field: None, part, consistency: LocalQuorum })
}

fn set_field(field: Bytes, bytes: usize) -> Step {
    Step { field: Some(field), ..Step::new(Operation::Set(document(bytes))) }
}

/// A listener whose commands make these requests, as those of a `MULTI` block do.
struct Block(Vec<Request>);

impl Interpreter for Block {
    fn run(&self, _: &TableName, _: &Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
        for request in &self.0 {
            slot.run(request.clone())?;
        }
        Ok(Bytes::new())
    }

    fn foresee(&self, _: &TableName, _: &Bytes) -> Vec<Request> {
        self.0.clone()
    }
}

impl Cold {
    /// Without a policy the table has sort keys.
    fn new(nodes: u8, policy: Option<ConflictPolicy>) -> Self {
        let dcs = [(DcId(1), "dc", nodes.into())];
        let cluster = Cluster::replicated(&dcs, &[("dc", nodes)], SyncPolicy::default());
        let this = Self { cluster, reads: Arc::default() };
        if let Some(policy) = policy {
            let options = TableOptions { policy, ..TableOptions::default() };
            this.call(Request::CreateTable(CreateTable {
                name: table(),
                options,
                if_not_exists: false,
            }));
        } else {
            let table = table().to_string();
            this.admin(&CreateSortedTableRequest { table, ..Default::default() });
        }
        this.cluster.world.pass(10_000);
        for (&node, disk) in &this.cluster.faults {
            let (world, reads) = (Arc::clone(&this.cluster.world), Arc::clone(&this.reads));
            disk.make_cold(move || {
                let mut reads = reads.lock();
                let jobs = reads.entry(world.wall().0).or_default().entry(node).or_default();
                *jobs.entry(world.job.load(Ordering::Relaxed)).or_default() += 1;
            });
        }
        this
    }

    fn node(&self) -> Arc<Node> {
        Arc::clone(&self.cluster.nodes[&NodeId(1)])
    }

    fn call(&self, request: Request) -> Outcome {
        self.cluster.world.run(self.cluster.call(1, request)).unwrap()
    }

    fn admin(&self, request: &impl AdminOperation) {
        let (node, call) = (self.node(), request.to_call(None));
        self.cluster.world.run(async move { node.admin(context(), call).await }).unwrap();
    }

    fn data<O: DataOperation + Clone>(&self, request: &O) -> O::Response {
        let now = self.cluster.world.wall();
        let defaults = Defaults { consistency: LocalQuorum, page_rows: 100, now };
        let (node, call) = (self.node(), request.to_call(&defaults, None).unwrap());
        let request = Box::new(request.clone());
        let reply =
            self.cluster.world.run(async move { node.data(context(), call, request).await });
        O::response_of(reply.unwrap().response).unwrap()
    }

    fn pipeline(&self, requests: impl Iterator<Item = Request>, is_ordered: bool) -> Vec<Outcome> {
        let (node, requests) = (self.node(), requests.collect());
        let run = async move { node.call_all(context(), requests, is_ordered).await };
        self.cluster.world.run(run).unwrap().into_iter().map(Result::unwrap).collect()
    }

    /// Runs requests as the commands of a listener, which declares only these keys.
    fn block(&self, keys: Vec<Bytes>, requests: Vec<Request>) {
        let read_only = !requests.iter().any(|it| matches!(it, Request::Change(_)));
        let block = Arc::new(Block(requests));
        self.cluster.nodes.values().for_each(|node| node.set_interpreter(block.clone()));
        let program = Program::Commands("block".into());
        let mut transaction = Transaction::new(table(), keys, program, LocalQuorum);
        transaction.read_only = read_only;
        let node = self.node();
        self.cluster.world.run(async move { node.transact(context(), transaction).await }).unwrap();
    }

    fn batch(&self, items: impl Iterator<Item = PutItem>) {
        let batch = Batch { table: table(), items: items.collect(), consistency: All };
        let Outcome::Batch(done) = self.call(Request::Batch(batch)) else { panic!("no batch") };
        assert!(done.results.iter().all(Result::is_ok), "{done:?}");
    }

    fn write_items(&self, partition: &str, sort_keys: Vec<Bytes>, bytes: usize) {
        let mut request = WriteItemsRequest::default();
        (request.table, request.partition) = (table().to_string(), partition.to_owned().into());
        for sort_key in sort_keys {
            let mut write = ItemWrite::default();
            (write.sort_key, write.action) = (sort_key, Some(Action::Put(document(bytes))));
            request.writes.push(write);
        }
        assert!(self.data(&request).applied);
    }

    fn read_items(&self, partition: &str, sort_keys: Vec<Bytes>) -> usize {
        let mut request = ReadItemsRequest::default();
        (request.table, request.partition) = (table().to_string(), partition.to_owned().into());
        request.sort_keys = sort_keys;
        self.data(&request).items.len()
    }

    /// Stores the [`keys`], and `scale` times their size in all.
    fn fill(&self, scale: usize) {
        self.batch(keys().into_iter().map(|key| item(key, Some(document(VALUE_BYTES)))));
        let other = |n| item(format!("other{n}").into(), Some(vec![0; 16 * VALUE_BYTES].into()));
        self.batch((0..(scale - 1) * KEYS / 16).map(other));
    }

    fn empty_caches(&self) {
        self.cluster.world.pass(20);
        for node in self.cluster.nodes.values() {
            node.store().flush().unwrap();
            node.store().scale_caches(0);
            node.store().scale_caches(100);
        }
    }

    /// Includes the reads of the replicas that a request does not wait for.
    fn cost_of(&self, request: impl FnOnce()) -> Cost {
        self.reads.lock().clear();
        request();
        self.cluster.world.pass(20);
        let reads = self.reads.lock();
        let nodes = || reads.values().flat_map(BTreeMap::values);
        let in_series = |jobs: &BTreeMap<u64, usize>| {
            jobs.get(&0).unwrap_or(&0) + jobs.range(1..).map(|it| it.1).max().unwrap_or(&0)
        };
        Cost {
            reads: nodes().flat_map(BTreeMap::values).sum(),
            in_series: reads.values().filter_map(|it| it.values().map(in_series).max()).sum(),
            most_in_flight: nodes().map(BTreeMap::len).max().unwrap_or(0),
        }
    }

    /// Returns the number of reads.
    #[track_caller]
    fn overlaps(&self, name: &str, request: impl FnOnce()) -> usize {
        self.empty_caches();
        let cost = self.cost_of(request);
        let Cost { reads, in_series, most_in_flight } = cost;
        assert!(in_series <= MAX_IN_SERIES, "{name}: {cost:?}");
        assert!((KEYS / 4..=KEYS + 1).contains(&most_in_flight), "{name}: {cost:?}");
        reads
    }
}

/// Runs requests beside one and ten times the data, where each must read about as much.
fn at_both_scales(reads_of: impl Fn(usize) -> Vec<usize>) {
    let (small, large) = (reads_of(1), reads_of(10));
    let is_level = small.iter().zip(&large).all(|(small, large)| *large <= 2 * small);
    assert!(is_level, "{small:?} reads, and {large:?} at ten times the data");
}

fn requests_on_keys(nodes: u8, policy: ConflictPolicy, scale: usize) -> Vec<usize> {
    let cold = Cold::new(nodes, Some(policy));
    let (all, consistency) = (|| keys().into_iter(), LocalQuorum);
    // The atomic batch has keys of its own. Tombstones would share a few blocks.
    let spare = || all().map(|key| Bytes::from([&key[..], b"-spare"].concat()));
    cold.batch(spare().map(|key| item(key, Some(document(VALUE_BYTES)))));
    cold.fill(2 * scale - 1);
    let get_many = || {
        let get = MultiGet { table: table(), keys: keys(), consistency, with_context: false };
        let Outcome::MultiGot(got) = cold.call(Request::MultiGet(get)) else { panic!("no gets") };
        assert!(got.into_iter().all(|it| it.unwrap().values.len() == 1));
    };
    let mut reads = vec![cold.overlaps("multi-get", get_many)];
    assert_eq!(cold.cost_of(get_many).reads, 0, "they are cached now");
    let exists = || drop(cold.pipeline(all().map(|key| read_key(key, KeyPart::Kind)), false));
    reads.push(cold.overlaps("existence", exists));
    // Among several nodes, each ordered write is a request to its own leader.
    let replace = all().map(|key| put_if(key, Some(Condition::Present)));
    reads.push(cold.overlaps("conditions", || drop(cold.pipeline(replace, nodes == 1))));
    if policy == ConflictPolicy::Typed {
        let slot = Vec::from_iter(all().take(KEYS / 2));
        let gets = Vec::from_iter(slot.iter().cloned().map(get_of));
        reads.push(cold.overlaps("block", || cold.block(slot.clone(), gets.clone())));
        // A part of a script across slots declares only its first key.
        reads.push(cold.overlaps("calls", || cold.block(slot[..1].to_vec(), gets.clone())));
        let program = Program::Requests(gets);
        let mut read = Transaction::new(table(), slot, program, consistency);
        read.read_only = true;
        reads.push(cold.overlaps("transaction", || drop(transact(&cold.cluster, 1, read))));
    }
    let delete = |key| TableWrite { table: table(), item: item(key, None) };
    let atomic =
        Request::AtomicBatch(AtomicBatch { writes: spare().map(delete).collect(), consistency });
    reads.push(cold.overlaps("atomic batch", || drop(cold.call(atomic))));
    let deletes = || cold.batch(all().map(|key| item(key, None)));
    reads.push(cold.overlaps("deletes", deletes));
    reads
}

#[test]
fn the_reads_of_many_keys_overlap_under_every_policy() {
    for policy in [ConflictPolicy::Lww, ConflictPolicy::Siblings, ConflictPolicy::Typed] {
        at_both_scales(|scale| requests_on_keys(3, policy, scale));
        requests_on_keys(1, policy, 1);
    }
}

#[test]
fn a_cached_head_row_does_not_hide_an_uncached_string() {
    let cold = Cold::new(1, Some(ConflictPolicy::Typed));
    cold.fill(1);
    let node = cold.node();
    let table = node.store().catalog().table(&table()).cloned().unwrap();
    cold.overlaps("overwrites", || {
        for key in keys() {
            node.store().read(&node.store().row_key(&table, RowName::join(&key, b""))).unwrap();
        }
        cold.batch(keys().into_iter().map(|key| item(key, Some("new".into()))));
    });
}

/// A small block cache forgets a block before its command runs.
#[test]
fn deletes_need_only_the_row_cache_after_loading() {
    for policy in [ConflictPolicy::Lww, ConflictPolicy::Typed] {
        let cold = Cold::new(3, Some(policy));
        cold.fill(1);
        let delete = |key| {
            let (context, write_id, consistency) = (None, None, LocalQuorum);
            let table = table();
            Request::Delete(Delete {
                table,
                key,
                context,
                write_id,
                consistency,
                report_existed: true,
            })
        };
        cold.overlaps("deletes", || {
            for node in cold.cluster.nodes.values() {
                node.store().scale_caches(0);
                node.store().set_row_cache_bytes(32 << 20);
            }
            cold.pipeline(keys().into_iter().map(delete), false);
        });
    }
}

#[test]
fn the_reads_of_many_items_overlap() {
    at_both_scales(|scale| {
        let cold = Cold::new(3, None);
        for partition in 0..scale {
            cold.write_items(&partition.to_string(), keys(), VALUE_BYTES);
        }
        let read = cold.overlaps("read", || assert_eq!(cold.read_items("0", keys()), KEYS));
        vec![read, cold.overlaps("write", || cold.write_items("0", keys(), 1))]
    });
}

#[test]
fn the_reads_of_many_fields_overlap_unless_they_share_a_block() {
    let cold = Cold::new(3, Some(ConflictPolicy::Typed));
    for (key, bytes) in [("large", VALUE_BYTES), ("small", 1)] {
        let set = keys().into_iter().map(|field| change(key.into(), set_field(field, bytes)));
        cold.pipeline(set, false);
    }
    let read = |key: &'static str| {
        let Outcome::Key(read) =
            cold.call(read_key(key.into(), KeyPart::Members(Kind::Map, keys())))
        else {
            panic!("no key");
        };
        assert_eq!(read.elements.len(), KEYS);
    };
    cold.overlaps("fields", || read("large"));
    cold.empty_caches();
    let cost = cold.cost_of(|| read("small"));
    assert!(cost.reads <= 6, "{cost:?}");

    let large = || Bytes::from("large");
    let get = |field| read_key(large(), KeyPart::Members(Kind::Map, vec![field]));
    let gets = keys().into_iter().map(get).collect();
    cold.overlaps("block of reads", || cold.block(vec![large()], gets));
    let sets = keys().into_iter().map(|field| change(large(), set_field(field, 1))).collect();
    cold.overlaps("block of writes", || cold.block(vec![large()], sets));
}

#[test]
fn the_reads_of_an_index_query_overlap() {
    at_both_scales(|scale| {
        let cold = Cold::new(3, Some(ConflictPolicy::Lww));
        let (mut index, mut query) = (CreateIndexRequest::default(), QueryIndexRequest::default());
        (index.table, index.name, index.field) = (table().to_string(), "i".into(), "n".into());
        (query.table, query.index, query.eq) = (table().to_string(), "i".into(), Some("1".into()));
        cold.admin(&index);
        cold.cluster.world.pass(2_000);
        cold.fill(scale);
        vec![cold.overlaps("query", || assert_eq!(cold.data(&query).matches.len(), KEYS))]
    });
}

/// A command on a new key may cost 0.2 reads, on all three replicas together.
#[test]
fn a_new_key_is_not_read_from_the_disk() {
    const EACH: usize = 10;
    let policies = [ConflictPolicy::Lww, ConflictPolicy::Siblings, ConflictPolicy::Typed];
    for policy in policies.map(Some).into_iter().chain([None]) {
        let cold = Cold::new(3, policy);
        for (round, stored) in [6, 54].into_iter().enumerate() {
            // Three more SSTables.
            for part in 0..3 {
                let names = (part..stored).step_by(3).map(|n| format!("old{round}-{n}"));
                match policy {
                    Some(_) => {
                        cold.batch(names.map(|it| item(it.into(), Some(document(VALUE_BYTES)))))
                    }
                    None => {
                        names.for_each(|it| cold.write_items(&it, vec!["a".into()], VALUE_BYTES))
                    }
                }
                cold.empty_caches();
            }
            let mut commands = 0;
            let cost = cold.cost_of(|| {
                for n in 0..EACH {
                    commands += on_new_keys(&cold, policy, &format!("new{round}-{n}"));
                }
            });
            assert!(cost.reads * 5 <= commands, "{policy:?}: {cost:?} for {commands} commands");
        }
    }
}

/// Runs each kind of command on a key of its own, and returns their number.
fn on_new_keys(cold: &Cold, policy: Option<ConflictPolicy>, name: &str) -> usize {
    let key = |n: u8| Bytes::from(format!("{name}-{n}"));
    let Some(policy) = policy else {
        assert_eq!(cold.read_items(&format!("{name}-range"), Vec::new()), 0);
        assert_eq!(cold.read_items(&format!("{name}-named"), vec!["a".into()]), 0);
        cold.write_items(name, vec!["a".into()], 1);
        return 3;
    };
    let (context, write_id, consistency) = (None, None, LocalQuorum);
    let mut requests = vec![
        get_of(key(0)),
        read_key(key(1), KeyPart::Kind),
        put_if(key(2), None),
        put_if(key(3), Some(Condition::Absent)),
        Request::Delete(Delete {
            table: table(),
            key: key(4),
            context,
            write_id,
            consistency,
            report_existed: true,
        }),
    ];
    if policy == ConflictPolicy::Typed {
        requests.extend([
            read_key(key(5), KeyPart::Count),
            read_key(key(6), KeyPart::Page { after: None, limit: 10 }),
            change(key(7), Step::new(Operation::Add(1))),
            change(key(8), Step::new(Operation::Insert("member".into()))),
            change(key(9), set_field("field".into(), 1)),
        ]);
    }
    cold.pipeline(requests.into_iter(), false).len()
}
