//! The Rust SDK for Meridian. It discovers the nodes and sends each request over gRPC to a replica
//! of its key.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use meridian_client::{Client, ClientOptions};
//!
//! // The client prefers the datacenter of the first endpoint.
//! let client = Client::connect(ClientOptions::new(["127.0.0.1:7400", "127.0.0.1:7410"])).await?;
//! let cities = client.table("geo.cities")?;
//! cities.put("zurich", "400000").await?;
//! let got = cities.get("zurich").await?;
//! assert_eq!(got.values[0].value, "400000");
//! # Ok(()) }
//! ```
//!
//! # Siblings
//!
//! A `siblings` table keeps concurrently written values. [`Table::update`] passes all of them to a
//! closure and replaces them with its result. To do the same in two steps, read them with their
//! causal context and write with that context:
//!
//! ```no_run
//! # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let carts = client.table("shop.carts")?;
//! let cart = carts.get_resolved("ann", |values| longest(values)).await?;
//! let value = [cart.value.as_deref().unwrap_or_default(), b" tea"].concat();
//! carts.put_after(&cart, value).await?;
//!
//! fn longest(values: &[meridian_client::ReadValue]) -> bytes::Bytes {
//!     values.iter().max_by_key(|v| v.value.len()).map(|v| v.value.clone()).unwrap_or_default()
//! }
//! # Ok(()) }
//! ```
//!
//! # Sets, maps, counters
//!
//! The keys of a `typed` table are CRDTs, so concurrent updates from all datacenters are merged:
//!
//! ```no_run
//! # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let cart = client.table("shop.carts")?.key("ann");
//! cart.field("apples").add(3).await?;
//! cart.field("tags").insert(["fresh", "local"]).await?;
//! assert!(cart.field("tags").contains("fresh").await?);
//! # Ok(()) }
//! ```
//!
//! # Sort keys, indexes and bounded counters
//!
//! See [`Partition`], [`IndexQuery`] and [`BoundedCounter`]. [`BatchBuilder`] changes keys, items and
//! counters atomically.
//!
//! # Scans
//!
//! ```no_run
//! # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let mut pages = client.table("geo.cities")?.scan().prefix("z").limit(500).pages();
//! while let Some(page) = pages.next_page().await? {
//!     println!("{} rows", page.rows.len());
//! }
//! # Ok(()) }
//! ```
//!
//! # Sessions
//!
//! A session reads its own writes on any node and at any consistency level:
//!
//! ```no_run
//! # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use meridian_client::ConsistencyLevel;
//!
//! let ann = client.session();
//! let profiles = ann.table("shop.profiles")?.at(ConsistencyLevel::One);
//! profiles.put("ann", "likes tea").await?;
//! // Returns this write or a later one, even after a failover to another datacenter.
//! let profile = profiles.get("ann").await?;
//! # Ok(()) }
//! ```
//!
//! # TLS and logins
//!
//! Pass a [`Security`] to [`Client::connect_with`].
//!
//! # Routing
//!
//! The client sends a request to the leading replica of its key in the preferred datacenter, and
//! otherwise to another node there. It uses another datacenter only if an endpoint is in it, or if
//! [`ClientBuilder::failover`] allows it. It falls back to the endpoints if the advertised addresses
//! are unreachable or the cluster is too old for discovery.
//!
//! Calls about a node itself always go to an endpoint: [`Client::admin`], [`Client::cluster`],
//! [`Client::diagnose`], [`Client::hot`] and [`Client::accept_loss`].
//!
//! # Failures
//!
//! The client fails over to another node when a node does not respond, and retries transient
//! errors within [`ClientOptions::attempts`] and [`ClientOptions::timeout`]. It retries a write
//! only if that cannot apply it twice; all attempts carry the same write id.
//! [`ClientError::effect`] tells whether a failed call may have changed data.
//!
//! It leaves its datacenter only if that cannot serve, and returns once that has its writes;
//! [`Client::on_datacenter_change`] reports both. The manual's "Client failover" has the rules.
#![deny(missing_docs)]

mod batch;
mod bounded;
mod builder;
mod call;
mod client;
mod conflicts;
mod connection;
mod data;
mod data_type;
mod dial;
mod error;
mod index;
mod key;
mod list;
mod node;
mod observers;
mod options;
mod page;
mod partition;
mod retry;
mod routing;
mod security;
mod session;
mod table;
mod update;
mod watch;

pub use batch::{BatchBuilder, BatchResult};
pub use bounded::{BoundedCounter, BoundedRefusal, BoundedState};
pub use builder::ClientBuilder;
pub use client::Client;
#[doc(hidden)]
pub use data::DataRequest;
pub use data_type::DataType;
pub use error::ClientError;
pub use index::{IndexMatch, IndexQuery, IndexValue};
pub use key::Key;
pub use list::List;
pub use meridian_client_wire::{SortKey, SortKeyPart};
pub use options::{ClientOptions, Password};
pub use page::Page;
pub use partition::{
    Item, ItemKey, ItemQuery, ItemWrite, ItemsWritten, Partition, SortKeyBound, SortKeyPrefix,
    SortKeyRange,
};
pub use routing::KnownNode;
pub use security::Security;
pub use session::Session;
pub use table::{Pages, Resolved, Scanning, Table};
pub use update::Update;
pub use watch::Watcher;

pub use meridian_client_wire::operations;
pub use meridian_crdt::typed::list::Side;
pub use meridian_crdt::typed::{Element, Kind, Operation, Selection, Span};
pub use meridian_service::{
    AcceptLoss, Aspect, AtomicBatch, Batch, BatchOutcome, Change, ChangeLayout, ChangeOutcome,
    ChangeTable, ClusterView, Condition, CreateKeyspace, CreateTable, Delete, Diagnose, Diagnosis,
    DifferingRow, Effect, End, Expiry, Finding, FunctionView, Get, GetOutcome, GoldenMerge, Heat,
    Hot, HotKey, HotVnode, KeyElement, KeyOutcome, KeyPart, LayoutEdit, LayoutFlow, LayoutProgress,
    LayoutStep, LayoutView, MergeFunctions, Mistyped, ModuleState, ModuleView, MultiGet, NewNode,
    NodeFacts, NodeShare, Only, Outcome, Pop, Precondition, Put, PutItem, PutOutcome, Rates,
    ReadKey, ReadValue, RegisterModule, ReplicaRow, Request, RequestError, Scan, ScanOutcome,
    ScanRow, Severity, Shows, Step, StepOutcome, TableChange, TableView, TableWrite, Touch,
    TouchOutcome, ValueVersion, Verified, Verify, Versions,
};
pub use meridian_service::{Checkpoint, KeyChange, Watch, WatchEvent, WatchedKeys, WatchedState};
pub use meridian_service::{ListCommand, ListOperation, ListOutcome};
pub use meridian_service::{MergeFailure, PartialContext};
pub use meridian_tls::TlsOptions;
pub use meridian_types::{
    ConflictPolicy, ConsistencyLevel, KeyspaceDef, Millis, ModuleId, OnMergeFault, Strength,
    TableDef, TableEdit, TableMerge, TableName, TableNameError, TableOptions, WriteId,
};
