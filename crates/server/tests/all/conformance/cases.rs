//! The list.

use super::*;

pub(super) const LEVEL: ConsistencyLevel = ConsistencyLevel::EachQuorum;

pub(super) fn table() -> TableName {
    "geo.cities".parse().unwrap()
}

pub(super) fn key() -> Bytes {
    // A slash, a blank, a percent sign, and bytes that are no text.
    Bytes::from_static(b"a/b c%\xff\x00")
}

pub(super) fn read(key: Bytes) -> Get {
    Get { table: table(), key, consistency: LEVEL, with_context: false }
}

pub(super) fn item(key: Bytes, value: Option<&'static [u8]>, expiry: Expiry) -> PutItem {
    let value = value.map(Bytes::from_static);
    PutItem { key, value, expiry, context: None, write_id: None }
}

pub(super) fn write(expiry: Expiry, condition: Option<Condition>) -> Request {
    let item = item(key(), Some(b"\x00value\r\n"), expiry);
    Request::Put(Put { table: table(), item, condition, consistency: LEVEL, with_context: false })
}

pub(super) fn value(bytes: &'static [u8]) -> ReadValue {
    ReadValue { value: Bytes::from_static(bytes), stamp: Hlc(7 << 16), expires: Some(Millis(9)) }
}

pub(super) fn got(values: &[&'static [u8]]) -> GetOutcome {
    let values = values.iter().map(|bytes| value(bytes)).collect();
    GetOutcome { values, context: Some(Bytes::from_static(b"\x01ctx")) }
}

pub(super) fn written(applied: bool) -> PutOutcome {
    let context = Some(Bytes::from_static(b"\x01after"));
    PutOutcome { applied, existed: Some(true), context, stamp: Hlc(8 << 16) }
}

pub(super) fn def() -> TableDef {
    TableDef {
        id: TableId(1),
        keyspace: KeyspaceId(2),
        name: table(),
        options: TableOptions::default(),
        version: Version::default(),
        generation: 0,
    }
}

pub(super) fn errors() -> Vec<RequestError> {
    let missing = vec![DcShortfall { datacenter: "eu".into(), required: 2, alive: 0, replicas: 3 }];
    let acks = vec![DcTally { datacenter: "us".into(), acked: 1, required: 2, replicas: 3 }];
    let storage =
        |effect| RequestError::Storage { why: "sst-7 at 12: bad checksum".into(), effect };
    vec![
        RequestError::InvalidArgument { what: "cursor", why: "of another\r\ntable".into() },
        KeyError::EmptyKey.into(),
        TokenError::Forged.into(),
        RequestError::UnknownTable(table()),
        CatalogError::Exists("geo".into()).into(),
        RequestError::Level { level: LEVEL, why: "is for writes only" },
        RequestError::Siblings { count: 2 },
        SessionTokenError::Forged.into(),
        RequestError::NotMerged { function: "max".into(), why: "no\r\nnumber".into() },
        RequestError::Mistyped(Mistyped::OtherKind),
        RequestError::Mistyped(Mistyped::NotANumber),
        RequestError::Mistyped(Mistyped::Overflow),
        RequestError::Unavailable { level: LEVEL, missing, rebuilding: vec!["eu-2".into()] },
        RequestError::Timeout { level: LEVEL, acks: acks.clone(), write: true },
        RequestError::Timeout { level: LEVEL, acks: acks.clone(), write: false },
        RequestError::Failed { level: LEVEL, acks, why: "disk".into(), write: true },
        RequestError::Overloaded { queue: "requests in flight", limit: 7 },
        RequestError::Stopping,
        RequestError::SessionBehind { level: LEVEL },
        RequestError::AnswerFull { limit: 1 << 25 },
        RequestError::OwnersChanged { level: LEVEL, write: true },
        storage(Effect::Unknown),
        storage(Effect::NotApplied),
    ]
}

pub(super) fn key_cases() -> Vec<(Request, Scripted)> {
    let soon = Expiry::At(Millis(99_999_999_999_999));
    let delete = Delete {
        table: table(),
        key: key(),
        context: None,
        write_id: None,
        consistency: LEVEL,
        report_existed: false,
    };
    let touch =
        |expiry| Request::Touch(Touch { table: table(), key: key(), expiry, consistency: LEVEL });
    let touched = |existed| Ok(Outcome::Touched(TouchOutcome { existed, changed: existed }));
    vec![
        (Request::Get(read(key())), Ok(Outcome::Got(got(&[])))),
        (Request::Get(read(key())), Ok(Outcome::Got(got(&[b"one\xfe"])))),
        (Request::Get(read(key())), Ok(Outcome::Got(got(&[b""])))),
        (Request::Get(read(key())), Ok(Outcome::Got(got(&[b"one", b"two\r\n--"])))),
        (write(Expiry::TableDefault, None), Ok(Outcome::Put(written(true)))),
        (write(soon, None), Ok(Outcome::Put(written(true)))),
        (write(Expiry::Keep, None), Ok(Outcome::Put(written(true)))),
        (write(Expiry::TableDefault, Some(Condition::Absent)), Ok(Outcome::Put(written(true)))),
        (write(Expiry::TableDefault, Some(Condition::Absent)), Ok(Outcome::Put(written(false)))),
        (write(Expiry::TableDefault, Some(Condition::Present)), Ok(Outcome::Put(written(false)))),
        (Request::Delete(delete), Ok(Outcome::Put(written(true)))),
        (touch(soon), touched(true)),
        (touch(soon), touched(false)),
        (touch(Expiry::Never), touched(true)),
        (
            Request::Replicas(read(key())),
            Ok(Outcome::Replicas(vec![ReplicaRow {
                node: "us-1".into(),
                datacenter: "us".into(),
                values: Ok(vec![value(b"x")]),
                clock_digest: Some(5),
            }])),
        ),
    ]
}

pub(super) fn many_cases() -> Vec<(Request, Scripted)> {
    let keys = vec![key(), Bytes::from_static(b"plain")];
    let mget = MultiGet { table: table(), keys, consistency: LEVEL, with_context: false };
    let mget = || Request::MultiGet(mget.clone());
    let items = vec![
        item(key(), Some(b"v\xff"), Expiry::TableDefault),
        item(Bytes::from_static(b"plain"), Some(b"w"), Expiry::TableDefault),
    ];
    let batch = Batch { table: table(), items, consistency: LEVEL };
    let batch = || Request::Batch(batch.clone());
    let writes = ["cities", "rivers"].map(|name| TableWrite {
        table: TableName::new("geo", name).unwrap(),
        item: item(key(), Some(b"v\xff"), Expiry::TableDefault),
    });
    let atomic = AtomicBatch { writes: writes.to_vec(), consistency: LEVEL };
    let atomic = || Request::AtomicBatch(atomic.clone());
    let results = |results| Ok(Outcome::Batch(BatchOutcome { results }));
    let scan = |cursor: Option<u64>| {
        Request::Scan(Scan {
            table: table(),
            cursor: cursor.map(|n| Bytes::copy_from_slice(&n.to_be_bytes())),
            limit: 17,
            prefix: Bytes::from_static(b"pre"),
            with_values: false,
            consistency: LEVEL,
        })
    };
    let row = |key| ScanRow { key, values: Vec::new() };
    let next = |n: u64| Some(Bytes::copy_from_slice(&n.to_be_bytes()));
    let rows = vec![row(Bytes::from_static(b"pre1")), row(Bytes::from_static(b"pre\xff"))];
    let full = ScanOutcome { rows, next: next(u64::MAX) };
    vec![
        (mget(), Ok(Outcome::MultiGot(vec![Ok(got(&[b"v\xff"])), Ok(got(&[]))]))),
        (mget(), Ok(Outcome::MultiGot(vec![Ok(got(&[])), Err(RequestError::Stopping)]))),
        (batch(), results(vec![Ok(written(true)), Ok(written(true))])),
        (batch(), results(vec![Err(RequestError::Stopping), Ok(written(true))])),
        (batch(), results(vec![Err(RequestError::Stopping), Err(RequestError::Stopping)])),
        (atomic(), results(vec![Ok(written(true)), Ok(written(true))])),
        (atomic(), Err(RequestError::Stopping)),
        (scan(None), Ok(Outcome::Page(full))),
        (scan(Some(u64::MAX)), Ok(Outcome::Page(ScanOutcome::default()))),
    ]
}

fn change_table(change: TableChange) -> Request {
    Request::ChangeTable(ChangeTable { name: table(), change, if_exists: true, force: false })
}

pub(super) fn admin_cases() -> Vec<(Request, Scripted)> {
    let replication = BTreeMap::from([("us".to_owned(), 3)]);
    let keyspace = CreateKeyspace {
        name: "geo".into(),
        replication: replication.clone(),
        if_not_exists: true,
    };
    let options = TableOptions {
        policy: ConflictPolicy::Lww,
        compression: Compression::Zstd,
        default_ttl_ms: Some(60_000),
        ..TableOptions::default()
    };
    let create = CreateTable { name: table(), options, if_not_exists: false };
    let keyspace_def = KeyspaceDef {
        id: KeyspaceId(2),
        name: "geo".into(),
        replication: replication.clone(),
        version: Version::default(),
        wanted: None,
    };
    let tables = Outcome::Tables { keyspaces: vec![keyspace_def], tables: vec![def()] };
    let view = TableView { def: def(), replication, estimated_rows: 5, disk_bytes: 6 };
    let cluster = ClusterView {
        name: "test".into(),
        answered_by: NodeId(1),
        default_consistency: LEVEL,
        datacenters: vec![DcView { id: DcId(0), name: "us".into() }],
        nodes: Vec::new(),
        verified: Some(Millis(7)),
        differing_rows: 2,
    };
    let vnodes = vec![VnodeId(3), VnodeId(7)];
    let accept = AcceptLoss { node: "us-1".into(), keyspace: "geo".into(), vnodes };
    let merge = TableMerge { function: "max".into(), on_fault: OnMergeFault::Lww };
    let edits = vec![
        TableEdit::Compaction(Compaction::Hybrid),
        TableEdit::DefaultTtl(None),
        TableEdit::Merge(Some(merge)),
    ];
    vec![
        (Request::CreateKeyspace(keyspace), Ok(Outcome::Created { new: true })),
        (Request::CreateTable(create.clone()), Ok(Outcome::Created { new: true })),
        (Request::CreateTable(create), Ok(Outcome::Created { new: false })),
        (change_table(TableChange::Alter(edits)), Ok(Outcome::Created { new: true })),
        (change_table(TableChange::Truncate), Ok(Outcome::Created { new: true })),
        (change_table(TableChange::Drop), Ok(Outcome::Created { new: false })),
        (Request::DescribeTable(table()), Ok(Outcome::Table(view))),
        (Request::ListTables, Ok(tables)),
        (Request::Cluster, Ok(Outcome::Cluster(cluster))),
        (Request::AcceptLoss(accept), Ok(Outcome::LossAccepted { vnodes: 2 })),
        (Request::Verify(verify(None)), Ok(Outcome::Verified(verified(Some("there"))))),
        (Request::Verify(verify(Some("there"))), Ok(Outcome::Verified(verified(None)))),
        (Request::Hot(Hot { limit: 3, here: false }), Ok(Outcome::Heat(heat()))),
        (Request::Diagnose(Diagnose { here: false }), Ok(Outcome::Diagnosis(diagnosis()))),
        (Request::ChangeLayout(ChangeLayout::default()), Ok(Outcome::Layout(layout()))),
        (Request::ChangeLayout(every_edit()), Ok(Outcome::Layout(layout()))),
        (Request::MergeFunctions(MergeFunctions::List), Ok(Outcome::Functions(functions()))),
        (Request::MergeFunctions(registered()), Ok(Outcome::Functions(functions()))),
        (Request::MergeFunctions(promoted()), Ok(Outcome::Functions(functions()))),
        (
            Request::MergeFunctions(MergeFunctions::Rollback { name: "cart".into(), force: true }),
            Ok(Outcome::Functions(functions())),
        ),
    ]
}

fn registered() -> MergeFunctions {
    let golden = GoldenMerge {
        name: "both".into(),
        siblings: vec!["a".into(), Bytes::from_static(b"\xff")],
        merged: "b".into(),
    };
    MergeFunctions::Register(RegisterModule {
        name: "cart".into(),
        module: Bytes::from_static(b"\0asm\xff"),
        strength: Strength::Resolver,
        values: vec!["a value".into()],
        golden: vec![golden],
        only_samples: true,
    })
}

fn promoted() -> MergeFunctions {
    MergeFunctions::Promote { name: "cart".into(), module: "07".into(), force: true }
}

fn functions() -> Vec<FunctionView> {
    let module = ModuleView {
        id: ModuleId([7; 32]),
        bytes: 300,
        strength: Strength::Resolver,
        registered: Millis(5),
        state: ModuleState::Active,
        missing: BTreeMap::from([("us-2".to_owned(), "it cannot be reached".to_owned())]),
    };
    vec![FunctionView { name: "cart".into(), modules: vec![module] }]
}

fn every_edit() -> ChangeLayout {
    let (node, by) = ("us-1".to_owned(), "us-2".to_owned());
    let new = NewNode { number: 7, rack: "r".into(), address: "h:1".into() };
    let edits = vec![
        LayoutEdit::Leave(node.clone()),
        LayoutEdit::Join { node: node.clone(), new: None },
        LayoutEdit::Join { node: by.clone(), new: Some(new.clone()) },
        LayoutEdit::Weigh { node: node.clone(), thousandths: 2_000 },
        LayoutEdit::Replace { node: node.clone(), by: by.clone(), new: None },
        LayoutEdit::Replace { node: node.clone(), by, new: Some(new) },
        LayoutEdit::MoveRack { node: node.clone(), rack: "r2".into() },
        LayoutEdit::Rebalance,
        LayoutEdit::Forget(node.clone()),
    ];
    let edits = [edits, with_the_whole_datacenter(&node)].concat();
    let (datacenter, gone) = (Some("us".to_owned()), vec![node]);
    ChangeLayout { datacenter, edits, gone, step: LayoutStep::Commit }
}

fn with_the_whole_datacenter(node: &str) -> Vec<LayoutEdit> {
    let new = NewNode { number: 8, rack: "r".into(), address: "h:2".into() };
    vec![
        LayoutEdit::Replicas { keyspace: "geo".into(), replicas: 2 },
        LayoutEdit::Found { node: node.to_owned(), new },
        LayoutEdit::Remove,
    ]
}

fn layout() -> LayoutView {
    let progress = LayoutProgress {
        keyspace: "geo".into(),
        missing: BTreeMap::from([("us-2".to_owned(), 4)]),
        a_minute: Some(60),
        ..LayoutProgress::default()
    };
    let share = NodeShare { vnodes: 7, leaves: true, keeps: 2 };
    LayoutView {
        nodes: BTreeMap::from([("us-1".to_owned(), share)]),
        moving: vec![progress],
        ..LayoutView::default()
    }
}

fn diagnosis() -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    for (severity, what) in [(Severity::Notice, "mixed"), (Severity::Failure, "full")] {
        let (what, help) = (what.to_owned(), "make room".to_owned());
        diagnosis.find("us-1", Finding { severity, aspect: Aspect::Capacity, what, help });
    }
    diagnosis
}

fn heat() -> Heat {
    let rates = Rates { reads: 7, writes: 5, bytes: 300, micros: 90 };
    let (keyspace, node) = ("geo".to_owned(), "us-1".to_owned());
    let table = "geo.cities".to_owned();
    Heat {
        nodes: BTreeMap::from([(node.clone(), rates)]),
        vnodes: vec![HotVnode { keyspace, vnode: VnodeId(3), node: node.clone(), rates }],
        keys: vec![HotKey { table, key: key(), node, operations: 4 }],
        absent: BTreeMap::from([("eu-1".to_owned(), "no answer".to_owned())]),
    }
}

fn verify(cursor: Option<&'static str>) -> Verify {
    Verify {
        keyspace: "geo".into(),
        table: Some("cities".into()),
        vnodes: vec![VnodeId(3)],
        cursor: cursor.map(Bytes::from),
        mend: true,
    }
}

fn verified(next: Option<&'static str>) -> Verified {
    let replica = |node: &str, values| ReplicaRow {
        node: node.into(),
        datacenter: "us".into(),
        values: Ok(values),
        clock_digest: Some(5),
    };
    let replicas = vec![replica("us-1", vec![value(b"x")]), replica("us-2", Vec::new())];
    let row = DifferingRow { table: "geo.cities".into(), key: key(), mended: true, replicas };
    Verified {
        rows: 9,
        vnodes: 1,
        differing: vec![row],
        next: next.map(Bytes::from),
        ..Verified::default()
    }
}

pub(super) fn cases() -> Vec<(Request, Scripted)> {
    let mut cases = key_cases();
    cases.extend(many_cases());
    cases.extend(admin_cases());
    for error in errors() {
        cases.push((Request::Get(read(key())), Err(error.clone())));
        cases.push((write(Expiry::TableDefault, None), Err(error)));
    }
    cases
}
