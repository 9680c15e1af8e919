//! A cluster with at most one table, whose rows are numbered by their tokens.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_backup::{CallError, Connection};
use meridian_base::random::SplitMix64;
use meridian_service::{ClusterView, NodeView, Outcome, Request, ScanOutcome, ScanRow};
use meridian_types::catalog::Version;
use meridian_types::{
    Catalog, ConsistencyLevel, Incarnation, NodeId, NodeState, Partitioner, TableDef, TableOptions,
};
use meridian_wire::operations::{
    AdminOperation, ChangedRange, ExportRowsRequest, ExportRowsResponse, ExportUsersRequest,
    GetTableActivityRequest, GetTableActivityResponse, ImportRowsRequest, ImportRowsResponse,
    ListChangesRequest, ListChangesResponse, PrepareExportRequest, PrepareExportResponse,
    RangeMark,
};
use meridian_wire::records::{FORMAT, Record, Records, from_base64, incarnation_name, to_base64};

thread_local! {
    /// The keys by their tokens.
    static KEYS: BTreeMap<u64, Bytes> = {
        let keys = (0..100_000_u32).map(|number| Bytes::from(number.to_string()));
        keys.map(|key| (token(&key), key)).collect()
    };
}

fn token(key: &[u8]) -> u64 {
    Partitioner::Murmur3.token(key).high()
}

/// The first token of a key at or after a position.
pub(crate) fn row(position: u64) -> u64 {
    KEYS.with(|keys| *keys.range(position..).next().unwrap().0)
}

fn key_of(row: u64) -> Bytes {
    KEYS.with(|keys| keys[&row].clone())
}

/// A part has four vnodes.
const VNODE_MASK: u64 = u64::MAX >> 6;
const PAGE_KEYS: usize = 5;
const PAGE_ROWS: usize = 700;

#[derive(Clone, Default)]
pub(crate) struct Fake {
    pub(crate) table: RefCell<Option<TableDef>>,
    pub(crate) rows: RefCell<BTreeMap<u64, Bytes>>,
    /// The rows of all writes. A mark is a position in this list.
    pub(crate) writes: RefCell<Vec<u64>>,
    /// A token whose vnode does not know its changes.
    pub(crate) forgetful: Cell<Option<u64>>,
    /// The number of exports or imports that succeed before all fail.
    pub(crate) calls_left: Cell<Option<usize>>,
    /// Whether the last import was marked as a repetition.
    pub(crate) was_repeat: Cell<bool>,
    /// The nodes that cannot be read.
    pub(crate) down: Vec<String>,
    /// The incarnation of each node. Only the first has replicas.
    pub(crate) incarnations: [u64; 2],
    /// Added to the incarnations when all disks are lost.
    pub(crate) wipes: Cell<u64>,
    /// Whether nodes with a quorum of the keyspace do not answer.
    pub(crate) is_cut_off: Cell<bool>,
    pub(crate) event: Cell<Option<Event>>,
}

/// A change of the cluster, and the number of calls that precede it.
pub(crate) type Event = (fn(&Fake), usize);

fn node((id, incarnation): (u32, u64)) -> NodeView {
    NodeView {
        id: NodeId(id),
        name: format!("dc-{id}"),
        datacenter: "dc".to_owned(),
        rack: String::new(),
        alive: true,
        state: NodeState::Up,
        state_ms: 0,
        phi: 0.0,
        incarnation: Some(Incarnation(incarnation)),
        hints: 0,
        differing_vnodes: 0,
        unsound_vnodes: 0,
        behind_dots: 0,
        behind_ms: 0,
        resp_cluster: None,
    }
}

fn catalog() -> Catalog {
    let (mut catalog, version) = (Catalog::default(), Version::default());
    catalog.create_keyspace("app", [("dc".to_owned(), 1)].into(), version).unwrap();
    catalog.create_table(&"app.rows".parse().unwrap(), TableOptions::default(), version).unwrap();
    catalog
}

impl Fake {
    pub(crate) fn with_table() -> Self {
        Self { table: catalog().tables().next().cloned().into(), ..Self::default() }
    }

    /// Writes an incompressible value.
    pub(crate) fn put(&self, key: u64, bytes: usize, random: &mut SplitMix64) {
        let words = (0..bytes / 8).flat_map(|_| random.next_u64().to_le_bytes());
        self.rows.borrow_mut().insert(row(key), words.collect());
        self.writes.borrow_mut().push(row(key));
    }

    pub(crate) fn delete(&self, key: u64) {
        self.rows.borrow_mut().remove(&row(key));
        self.writes.borrow_mut().push(row(key));
    }

    fn list(&self, ListChangesRequest { range, since }: ListChangesRequest) -> ListChangesResponse {
        let (range, writes, mut response) =
            (range.unwrap(), self.writes.borrow(), ListChangesResponse::default());
        response.partitioner = "murmur3".to_owned();
        for first in
            (range.first_token..=range.last_token).step_by(usize::try_from(VNODE_MASK + 1).unwrap())
        {
            let (mut changed, mut now) = (ChangedRange::default(), RangeMark::default());
            let is_here = |row: &u64| row & !VNODE_MASK == first;
            let cluster = format!("{:?}", (self.incarnations, self.wipes.get()));
            (now.first_token, now.last_token, now.mark) =
                (first, first + VNODE_MASK, format!("{cluster}{}", writes.len()));
            let mark = since
                .iter()
                .find(|it| it.first_token == first)
                .and_then(|it| it.mark.strip_prefix(&cluster));
            (changed.now, changed.whole) =
                (Some(now), mark.is_none() || self.forgetful.get().iter().any(is_here));
            let from =
                range.cursor.parse().unwrap_or(mark.map_or(writes.len(), |it| it.parse().unwrap()));
            let mut listed = writes.iter().enumerate().skip(from).filter(|it| is_here(it.1));
            changed.keys_base64 =
                listed.by_ref().take(PAGE_KEYS).map(|it| to_base64(&key_of(*it.1))).collect();
            response.ranges.push(changed);
            if let Some((next, _)) = listed.next() {
                response.cursor = next.to_string();
                break;
            }
        }
        response
    }

    fn nodes(&self) -> Vec<NodeView> {
        (1..).zip(self.incarnations.map(|it| it + self.wipes.get())).map(node).collect()
    }

    fn activity(&self) -> GetTableActivityResponse {
        let mut activity = GetTableActivityResponse::default();
        let name = |node: &NodeView| incarnation_name(node.id, node.incarnation.unwrap());
        activity.incarnations = self.nodes().iter().map(name).collect();
        activity.replica_incarnations = vec![format!("app/{}", activity.incarnations[0])];
        activity.silent_keyspaces.extend(self.is_cut_off.get().then(|| "app".to_owned()));
        activity.backup_format = FORMAT;
        activity
    }

    pub(crate) fn wipe(&self) {
        self.wipes.set(self.wipes.get() + 1);
        self.rows.borrow_mut().clear();
    }

    pub(crate) fn truncate(&self) {
        self.table.borrow_mut().as_mut().unwrap().id.0 += 1;
        self.rows.borrow_mut().clear();
    }

    pub(crate) fn drop_table(&self) {
        self.table.take();
    }

    fn run_due_event(&self) {
        match self.event.take() {
            Some((change, 0)) => change(self),
            event => self.event.set(event.map(|(change, calls)| (change, calls - 1))),
        }
    }

    fn check_table(&self, id: Option<u32>) -> Result<(), CallError> {
        match &*self.table.borrow() {
            Some(def) if id.is_none_or(|id| id == def.id.0) => Ok(()),
            _ => Err(CallError { message: "no such table".to_owned(), is_retryable: false }),
        }
    }

    fn spend_call(&self) -> Result<(), CallError> {
        match self.calls_left.replace(self.calls_left.get().map(|left| left.saturating_sub(1))) {
            Some(0) => Err(CallError { message: "gone".to_owned(), is_retryable: false }),
            _ => Ok(()),
        }
    }

    fn export(&self, request: &ExportRowsRequest) -> ExportRowsResponse {
        let (rows, mut bytes) = (self.rows.borrow(), Vec::new());
        let first = request.cursor.parse().unwrap_or(request.first_token);
        let wanted =
            Vec::from_iter(request.keys_base64.iter().map(|key| token(&from_base64(key).unwrap())));
        let mut range = rows
            .range(first..=request.last_token)
            .filter(|it| wanted.is_empty() || wanted.contains(it.0));
        for (key, value) in
            range.by_ref().take(if wanted.is_empty() { PAGE_ROWS } else { PAGE_KEYS })
        {
            let key = key_of(*key);
            Record { key, value: value.clone(), ..Record::default() }.encode(&mut bytes);
        }
        let cursor = range.next().map(|(key, _)| key.to_string()).unwrap_or_default();
        ExportRowsResponse { records: to_base64(&bytes), cursor }
    }

    fn import(&self, request: &ImportRowsRequest) -> ImportRowsResponse {
        self.was_repeat.set(request.is_repeat);
        for record in Records::new(&from_base64(&request.records).unwrap()) {
            let (Record { key, value, .. }, _) = record.unwrap();
            let replaced = self.rows.borrow_mut().insert(token(&key), value);
            assert!(replaced.is_none() || request.is_repeat, "{key:?} is written twice");
        }
        ImportRowsResponse::default()
    }
}

impl Connection for Fake {
    async fn call(&self, request: Request) -> Result<Outcome, CallError> {
        self.run_due_event();
        Ok(match request {
            Request::Cluster => Outcome::Cluster(ClusterView {
                name: "fake".to_owned(),
                answered_by: NodeId(1),
                default_consistency: ConsistencyLevel::LocalQuorum,
                datacenters: Vec::new(),
                nodes: self.nodes(),
                verified: None,
                differing_rows: 0,
            }),
            Request::ListTables => Outcome::Tables {
                keyspaces: catalog().keyspaces().cloned().collect(),
                tables: self.table.borrow().iter().cloned().collect(),
            },
            Request::MergeFunctions(_) => Outcome::Functions(Vec::new()),
            Request::CreateTable(_) => {
                self.table.replace(Self::with_table().table.take());
                Outcome::Created { new: true }
            }
            Request::Scan(_) => {
                let row = |_| ScanRow { key: Bytes::new(), values: Vec::new() };
                let rows = self.rows.borrow().keys().take(1).map(row).collect();
                Outcome::Page(ScanOutcome { rows, next: None })
            }
            other => panic!("unexpected request {other:?}"),
        })
    }

    async fn admin<O: AdminOperation>(&self, request: &O) -> Result<O::Response, CallError> {
        if O::NAME != GetTableActivityRequest::NAME {
            self.run_due_event();
        }
        let bytes = request.to_call(None).request;
        let response = match O::NAME {
            PrepareExportRequest::NAME => {
                let table = self.table.borrow();
                let tables = table.iter().map(|def| (def.name.to_string(), def.id.0)).collect();
                let (datacenter, down) = ("dc".to_owned(), self.down.clone());
                let prepared = PrepareExportResponse { datacenter, tables, down, ..<_>::default() };
                PrepareExportRequest::encode_response(&prepared)
            }
            GetTableActivityRequest::NAME => {
                GetTableActivityRequest::encode_response(&self.activity())
            }
            "GetTableSettings" => self.check_table(None).map(|()| Bytes::new())?,
            ExportUsersRequest::NAME => Bytes::new(),
            ListChangesRequest::NAME => ListChangesRequest::encode_response(
                &self.list(ListChangesRequest::decode_request(bytes).unwrap()),
            ),
            ExportRowsRequest::NAME => {
                self.spend_call()?;
                let request = ExportRowsRequest::decode_request(bytes).unwrap();
                self.check_table(Some(request.table_id))?;
                ExportRowsRequest::encode_response(&self.export(&request))
            }
            ImportRowsRequest::NAME => {
                self.spend_call()?;
                let request = ImportRowsRequest::decode_request(bytes).unwrap();
                ImportRowsRequest::encode_response(&self.import(&request))
            }
            other => panic!("unexpected operation {other}"),
        };
        Ok(O::decode_response(response).unwrap())
    }
}
