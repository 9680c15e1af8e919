//! The client: calls, attempts, failover.

use std::sync::Arc;

use bytes::Bytes;
use meridian_client_wire::operations::AdminOperation;
use meridian_service::{
    AcceptLoss, AtomicBatch, Batch, BatchOutcome, Change, ChangeLayout, ChangeOutcome, ChangeTable,
    ClusterView, CreateKeyspace, CreateTable, Delete, Diagnose, Diagnosis, Effect, FunctionView,
    Get, GetOutcome, Heat, Hot, InSession, KeyOutcome, LayoutView, MergeFunctions, MultiGet,
    Outcome, Precondition, Put, PutOutcome, ReadKey, ReplicaRow, Request, RequestError, Scan,
    ScanOutcome, SessionOutcome, TableView, Touch, TouchOutcome, Verified, Verify,
};
use meridian_types::{ConsistencyLevel, KeyspaceDef, TableDef, TableName, WriteId};
use uuid::Uuid;

use crate::call::{OperationCall, Sendable};
use crate::list::ListCall;
use crate::observers::Observers;
use crate::routing::Router;
use crate::session::{Kept, Session};
use crate::{ClientBuilder, ClientError, ClientOptions, KnownNode, Security, Table};

/// A cluster client. Clones are cheap and share their connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// The session that its calls are part of.
    session: Option<Arc<Kept>>,
    observers: Option<Arc<Observers>>,
}

struct Inner {
    options: ClientOptions,
    router: Arc<Router>,
}

macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($request:ty as $variant:ident) -> $answer:ty = $pattern:pat => $value:expr;)*) => {
        $($(#[$doc])*
        ///
        /// # Errors
        /// See [`ClientError`].
        pub async fn $name(&self, request: $request) -> Result<$answer, ClientError> {
            match self.call(Request::$variant(request)).await? {
                $pattern => Ok($value),
                _ => Err(self.other_kind()),
            }
        })*
    };
}

impl Client {
    /// Starts building a client with a choice of datacenter, failover or security.
    pub fn builder(options: ClientOptions) -> ClientBuilder {
        ClientBuilder::new(options)
    }

    pub(crate) fn new(options: ClientOptions, router: Router) -> Self {
        let inner = Arc::new(Inner { options, router: Arc::new(router) });
        Self { inner, session: None, observers: None }
    }

    /// Connects to the first reachable endpoint and discovers the other nodes, which are connected
    /// on demand. See [Routing](crate#routing).
    ///
    /// # Errors
    /// Fails if no endpoint is reachable or an endpoint is malformed.
    pub async fn connect(options: ClientOptions) -> Result<Self, ClientError> {
        Self::connect_with(options, &Security::default()).await
    }

    /// As [`Self::connect`], with TLS or a login. The first call checks the login.
    ///
    /// # Errors
    /// As [`Self::connect`] and [`Self::without_connection_with`].
    pub async fn connect_with(
        options: ClientOptions,
        security: &Security,
    ) -> Result<Self, ClientError> {
        Self::builder(options).security(security).connect().await
    }

    /// Creates a client that connects on its first call.
    ///
    /// # Errors
    /// An endpoint or the password is malformed.
    pub fn without_connection(options: ClientOptions) -> Result<Self, ClientError> {
        Self::without_connection_with(options, &Security::default())
    }

    /// As [`Self::without_connection`], with TLS or a login.
    ///
    /// # Errors
    /// An endpoint or the login is malformed, or a TLS file is unusable.
    pub fn without_connection_with(
        options: ClientOptions,
        security: &Security,
    ) -> Result<Self, ClientError> {
        Self::builder(options).security(security).build()
    }

    /// The preferred datacenter, or `None` until discovery has succeeded.
    #[must_use]
    pub fn datacenter(&self) -> Option<String> {
        self.inner.router.datacenter()
    }

    /// The datacenter in which calls start, if known. It changes with a failover.
    #[must_use]
    pub fn current_datacenter(&self) -> Option<String> {
        self.inner.router.current_datacenter()
    }

    /// Continues in the `last` datacenter of an earlier client, unless home has the writes made there.
    /// Call it before any request. Afterwards [`Self::current_datacenter`] is known, if a node answers.
    #[doc(hidden)]
    pub async fn resume(&self, last: Option<&str>) {
        Box::pin(self.inner.router.resume(last)).await;
    }

    /// Calls `observer` with the old and the new datacenter when the client fails over or returns.
    /// It must not block. It replaces any earlier observer, for all clones of the client.
    pub fn on_datacenter_change(&self, observer: impl Fn(&str, &str) + Send + Sync + 'static) {
        self.inner.router.location.observe(Arc::new(observer));
    }

    /// The discovered nodes that advertise a gRPC address, in all datacenters.
    #[must_use]
    pub fn nodes(&self) -> Vec<KnownNode> {
        self.inner.router.nodes()
    }

    pub(crate) fn options(&self) -> &ClientOptions {
        &self.inner.options
    }

    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.inner.router
    }

    /// Sends a request with retries and failover, as described under [Failures](crate#failures).
    ///
    /// A write without a write id is given one, so that retries do not apply it twice.
    ///
    /// # Errors
    /// Returns the last attempt's error, unless only an earlier attempt may have changed data.
    pub async fn call(&self, request: Request) -> Result<Outcome, ClientError> {
        let Some(session) = self.session.as_ref().filter(|_| request.may_be_in_session()) else {
            return self.call_once(request).await;
        };
        // Never closed, so there is room when those before have ended.
        let room = session.room.acquire().await;
        let tokens = session.tokens();
        let inside = InSession { tokens: tokens.clone(), request: Box::new(request) };
        let outcome = self.call_once(Request::InSession(inside)).await?;
        let Outcome::InSession(SessionOutcome { token, outcome }) = outcome else {
            return Err(self.other_kind());
        };
        session.answered(&tokens, token);
        drop(room);
        Ok(*outcome)
    }

    /// Writes a key, or deletes it if the item has no value, provided that the precondition holds.
    /// [`PutOutcome::applied`] says whether it did. A write that matches listed versions replaces
    /// those values.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put_if(
        &self,
        put: Put,
        precondition: &Precondition,
    ) -> Result<PutOutcome, ClientError> {
        match self.call(Request::PutIf(put, Box::new(precondition.clone()))).await? {
            Outcome::Put(done) => Ok(done),
            _ => Err(self.other_kind()),
        }
    }

    /// Runs one command on a list. [`Table::list`] is more convenient.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list(
        &self,
        table: &TableName,
        command: crate::ListCommand,
        level: ConsistencyLevel,
    ) -> Result<crate::ListOutcome, ClientError> {
        let new_id = || Bytes::copy_from_slice(Uuid::now_v7().as_bytes());
        let (command, write_id) = (&command, command.operation.writes().then(new_id));
        self.send_in_session(|tokens| ListCall { table, command, write_id, level, tokens }).await
    }

    /// Sends the call that `with` makes from the session's tokens, and keeps the next token.
    pub(crate) async fn send_in_session<T, R: Sendable<Response = (T, Option<Bytes>)>>(
        &self,
        with: impl FnOnce(Option<Vec<Bytes>>) -> R,
    ) -> Result<T, ClientError> {
        let Some(session) = &self.session else { return Ok(self.send(&with(None)).await?.0) };
        let _room = session.room.acquire().await;
        let tokens = session.tokens();
        let (outcome, token) = self.send(&with(Some(tokens.clone()))).await?;
        session.answered(&tokens, token.ok_or_else(|| self.other_kind())?);
        Ok(outcome)
    }

    /// Returns a client that calls `observer` when a read succeeds although the table's merge
    /// function failed. The call happens before the read returns. The connections are shared.
    #[must_use]
    pub fn on_merge_failure(
        &self,
        observer: impl Fn(crate::MergeFailure) + Send + Sync + 'static,
    ) -> Self {
        self.observing(|observers| observers.merge_failure = Some(Arc::new(observer)))
    }

    /// Returns a client that calls `observer` when a write succeeds although its context covered only
    /// part of a final fold. The call happens before the write returns. The connections are shared.
    #[must_use]
    pub fn on_partial_context(
        &self,
        observer: impl Fn(crate::PartialContext) + Send + Sync + 'static,
    ) -> Self {
        self.observing(|observers| observers.partial_context = Some(Arc::new(observer)))
    }

    fn observing(&self, set: impl FnOnce(&mut Observers)) -> Self {
        let mut client = self.clone();
        set(Arc::make_mut(client.observers.get_or_insert_default()));
        client
    }

    /// Starts a new [`Session`].
    #[must_use]
    pub fn session(&self) -> Session {
        self.session_from(Vec::new())
    }

    /// Resumes a session from its [`Session::tokens`].
    #[must_use]
    pub fn session_from(&self, tokens: Vec<Bytes>) -> Session {
        let session = Some(Kept::new(tokens));
        Session::new(Self { session, ..self.clone() })
    }

    pub(crate) fn session_tokens(&self) -> Vec<Bytes> {
        self.session.as_ref().map(|session| session.tokens()).unwrap_or_default()
    }

    async fn call_once(&self, mut request: Request) -> Result<Outcome, ClientError> {
        name_writes(&mut request);
        self.send(&request).await
    }

    /// Runs an [admin operation](crate::operations) on the first endpoint that works. Use
    /// [`Self::admin_on`] for operations that affect a single node.
    ///
    /// ```no_run
    /// # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let flushed = client.admin(&meridian_client::operations::FlushRequest::default()).await?;
    /// println!("flushed {}", flushed.node);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`ClientError`]. After an unknown outcome, only read-only operations and idempotent
    /// changes of tables and indexes are retried.
    pub async fn admin<O: AdminOperation>(&self, request: &O) -> Result<O::Response, ClientError> {
        self.operate(request, None).await
    }

    /// Runs an [admin operation](crate::operations) on the named node. Any endpoint forwards it.
    ///
    /// # Errors
    /// As [`Self::admin`].
    pub async fn admin_on<O: AdminOperation>(
        &self,
        node: &str,
        request: &O,
    ) -> Result<O::Response, ClientError> {
        self.operate(request, Some(node.to_owned())).await
    }

    async fn operate<O: AdminOperation>(
        &self,
        request: &O,
        node: Option<String>,
    ) -> Result<O::Response, ClientError> {
        let call = OperationCall { call: request.to_call(node), read_only: O::READ_ONLY };
        O::decode_response(self.send(&call).await?).map_err(|_malformed| self.other_kind())
    }

    pub(crate) async fn send<R: Sendable>(&self, request: &R) -> Result<R::Response, ClientError> {
        Ok(Box::pin(self.router().send(request, self.observers.as_deref(), None)).await?.0)
    }

    /// Returns a handle for `keyspace.table` that uses the client's default consistency level.
    ///
    /// # Errors
    /// Fails if the name is malformed. It does not check that the table exists.
    pub fn table(&self, name: &str) -> Result<Table, ClientError> {
        Ok(Table::new(self.clone(), name.parse::<TableName>()?, self.consistency()))
    }

    /// The default consistency level of [`Table`] handles.
    #[must_use]
    pub fn consistency(&self) -> ConsistencyLevel {
        self.inner.options.consistency
    }

    calls! {
        /// Reads one key.
        get(Get as Get) -> GetOutcome = Outcome::Got(got) => got;
        /// Writes one key.
        put(Put as Put) -> PutOutcome = Outcome::Put(put) => put;
        /// Deletes one key.
        delete(Delete as Delete) -> PutOutcome = Outcome::Put(put) => put;
        /// Changes when a key expires.
        touch(Touch as Touch) -> TouchOutcome = Outcome::Touched(touched) => touched;
        /// Reads several keys of a table. Each read succeeds or fails independently.
        multi_get(MultiGet as MultiGet) -> Vec<Result<GetOutcome, RequestError>> =
            Outcome::MultiGot(results) => results;
        /// Writes several keys of a table. The batch is not atomic.
        batch(Batch as Batch) -> BatchOutcome = Outcome::Batch(batch) => batch;
        /// Writes several keys of a keyspace atomically, but without isolation. If the call
        /// succeeds, every result is a success.
        atomic_batch(AtomicBatch as AtomicBatch) -> BatchOutcome = Outcome::Batch(batch) => batch;
        /// Updates a key of a typed table, such as a set, map or counter.
        change(Change as Change) -> ChangeOutcome = Outcome::Changed(done) => done;
        /// Reads a key of a typed table.
        read_key(ReadKey as ReadKey) -> KeyOutcome = Outcome::Key(key) => key;
        /// Reads one page of a table. Use [`Table::scan`] to iterate over all pages.
        scan(Scan as Scan) -> ScanOutcome = Outcome::Page(page) => page;
        /// Shows what every replica of a key stores.
        replicas(Get as Replicas) -> Vec<ReplicaRow> = Outcome::Replicas(rows) => rows;
        /// Creates a keyspace. Returns false if it already existed.
        create_keyspace(CreateKeyspace as CreateKeyspace) -> bool = Outcome::Created { new } => new;
        /// Creates a table. Returns false if it already existed.
        create_table(CreateTable as CreateTable) -> bool = Outcome::Created { new } => new;
        /// Alters, truncates or drops a table. Returns whether anything changed.
        change_table(ChangeTable as ChangeTable) -> bool = Outcome::Created { new } => new;
        /// Accepts possible data loss on a node. Returns the number of affected vnodes.
        accept_loss(AcceptLoss as AcceptLoss) -> u64 = Outcome::LossAccepted { vnodes } => vnodes;
        /// Compares the replicas' data for about one second. To continue, pass the returned `next`
        /// as `cursor` until it is `None`.
        verify(Verify as Verify) -> Verified = Outcome::Verified(verified) => verified;
        /// Returns the busiest vnodes and keys.
        hot(Hot as Hot) -> Heat = Outcome::Heat(heat) => heat;
        /// Returns current problems and their remedies, as `meridian doctor` shows them.
        diagnose(Diagnose as Diagnose) -> Diagnosis = Outcome::Diagnosis(diagnosis) => diagnosis;
        /// Shows or changes a datacenter's layout.
        change_layout(ChangeLayout as ChangeLayout) -> LayoutView = Outcome::Layout(view) => view;
        /// Lists, registers, promotes or rolls back user-defined merge functions.
        merge_functions(MergeFunctions as MergeFunctions) -> Vec<FunctionView> =
            Outcome::Functions(functions) => functions;
        /// Describes a table.
        describe_table(TableName as DescribeTable) -> TableView = Outcome::Table(view) => view;
    }

    /// Lists keyspaces and tables, by name.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_tables(&self) -> Result<(Vec<KeyspaceDef>, Vec<TableDef>), ClientError> {
        match self.call(Request::ListTables).await? {
            Outcome::Tables { keyspaces, tables } => Ok((keyspaces, tables)),
            _ => Err(self.other_kind()),
        }
    }

    /// Returns the cluster status as the coordinator sees it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster(&self) -> Result<ClusterView, ClientError> {
        match self.call(Request::Cluster).await? {
            Outcome::Cluster(view) => Ok(view),
            _ => Err(self.other_kind()),
        }
    }

    /// Every method gets the outcome of its own kind, as each kind has a call of its own.
    pub(crate) fn other_kind(&self) -> ClientError {
        ClientError::Malformed {
            endpoint: self.inner.options.endpoints.join(", "),
            what: "unexpected response type".to_owned(),
            effect: Effect::Unknown,
        }
    }
}

/// Names every write that has no name yet.
fn name_writes(request: &mut Request) {
    let name = |id: &mut Option<WriteId>| {
        id.get_or_insert_with(|| WriteId(Uuid::now_v7()));
    };
    match request {
        Request::Put(put) | Request::PutIf(put, _) => name(&mut put.item.write_id),
        Request::Delete(delete) => name(&mut delete.write_id),
        Request::Change(change) => name(&mut change.write_id),
        Request::Batch(batch) => batch.items.iter_mut().for_each(|item| name(&mut item.write_id)),
        Request::InSession(inside) => name_writes(&mut inside.request),
        Request::AtomicBatch(batch) => {
            batch.writes.iter_mut().for_each(|write| name(&mut write.item.write_id));
        }
        _ => {}
    }
}
