//! From what was given to [`Options`]: each value within its bounds, then all of them together.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use meridian_topology::{Capacity, DcInfo, NodeInfo, Shape, Topology};
use meridian_types::catalog::number_of_datacenter;
use meridian_types::{Limits, NodeId};

use crate::OptionsError;
use crate::discovery::{DiscoveryOptions, shape_of};
use crate::keys::PEERS;
use crate::options::{
    ClusterOptions, DoorsOptions, ForgettingOptions, LimitsOptions, LinksOptions, LogFormat,
    NodeOptions, Options, ReplicationOptions, Secret, StorageOptions, SyncPolicy, TelemetryOptions,
    VerificationOptions,
};
use crate::raw::{self, Raw};
use crate::source::{Layers, Sources, read_text};
use crate::value::allowed;

/// Reads values by key: bounds and defaults come from the table of keys.
pub(crate) struct Validation<'a> {
    pub(crate) layers: &'a Layers,
    pub(crate) sources: &'a Sources,
}

impl<'a> Validation<'a> {
    pub(crate) fn new(layers: &'a Layers, sources: &'a Sources) -> Self {
        Self { layers, sources }
    }

    pub(crate) fn options(&self, mut raw: Raw) -> Result<Options, OptionsError> {
        let client_host = self.client_host(&mut raw.listen)?;
        // What is wrong is said before what is missing: it cannot be right by accident.
        let mut tls = self.tls(&raw.tls)?;
        let (open_clients, open_internode) = self.exposure(&raw, tls.as_ref());
        let doors = self.doors(std::mem::take(&mut raw.listen), open_clients)?;
        let storage = self.storage(&raw.storage)?;
        let l2 = self.l2(&raw.l2)?;
        let health = self.health(&raw.health)?;
        let lag_s = self.number(crate::health::LAG.path, raw.health.replication_lag_s)?;
        let replication = self.replication(&raw.replication, &storage)?;
        let forgetting = self.forgetting(&raw.gc)?;
        let verification = self.verification(&raw.verification)?;
        let traces = self.traces(&raw.telemetry)?;
        let telemetry = self.telemetry(std::mem::take(&mut raw.telemetry))?;
        let limits = self.limits(&raw.limits)?;
        let threads = self.size("node.worker_threads", raw.node.worker_threads)?;
        let data_dir = self.path("node.data_dir", raw.node.data_dir.take())?;
        let (shape, mut discovery) = self.discovery(&raw)?;
        let joins = self.newcomer(raw.node.join_as.as_deref(), raw.node.name.as_ref(), &shape)?;
        let (newcomer, new_dc) = joins.or_else(|| discovery.placeholder(&raw.node)).unzip();
        let joins = newcomer.is_some() || !discovery.seeds.is_empty();
        let links = self.links(&raw.internode, &shape, joins, open_internode)?;
        self.advertise(&mut discovery, &raw.internode, &links, &doors, client_host)?;
        let me = match &newcomer {
            Some(me) => me,
            None => self.node(raw.node.name.as_deref(), &shape)?,
        };
        self.check_place(&raw.node, me, new_dc.as_ref(), &shape)?;
        let peers = self.peers(&raw.peers, me.id, shape.topology(), &discovery)?;
        if let Some(tls) = &mut tls {
            tls.node.clone_from(&me.name);
        }
        Ok(Options {
            peers,
            discovery,
            links,
            node: NodeOptions {
                name: me.name.clone(),
                id: me.id,
                dc: me.dc,
                newcomer: newcomer.clone(),
                new_dc: new_dc.filter(|dc| shape.topology().dc_name(dc.id).is_none()),
                data_dir,
                worker_threads: Some(threads).filter(|&threads| threads > 0),
            },
            cluster: ClusterOptions {
                name: self.text("cluster.name", raw.cluster.name)?,
                secret: self.secret("cluster.secret", raw.cluster.secret)?,
                accepted_secret: (raw.cluster.accepted_secret)
                    .map(|it| self.secret("cluster.accepted_secret", Some(it)))
                    .transpose()?,
                shape,
            },
            doors,
            tls,
            storage,
            l2,
            health,
            lag_limit: Duration::from_secs(lag_s),
            replication,
            forgetting,
            verification,
            telemetry,
            backup: self.backup(&raw.backup)?,
            traces,
            limits,
        })
    }

    /// The topology, and its source: the text of its file, or the name of a built-in one.
    pub(crate) fn shape(&self, given: Option<&str>) -> Result<(Shape, String), OptionsError> {
        let key = "cluster.topology";
        let text = given.unwrap_or("one-node");
        let extension = Path::new(text).extension().unwrap_or_default();
        let is_path = !text.contains('\n') && extension.eq_ignore_ascii_case("toml");
        let (source, file) = if is_path {
            let path = self.relative(key, text);
            (read_text("the topology file", &path)? + "\n", format!(" ({})", path.display()))
        } else {
            (text.to_owned(), String::new())
        };
        match shape_of(&source) {
            Ok(shape) => Ok((shape, source)),
            Err(error) => {
                let (origin, error) = (self.layers.origin(key), Box::new(error));
                Err(OptionsError::Shape { origin, file, error })
            }
        }
    }

    /// A node that the shape does not name, and its datacenter, which it may not name either.
    fn newcomer(
        &self,
        joins: Option<&str>,
        name: Option<&String>,
        shape: &Shape,
    ) -> Result<Option<(NodeInfo, DcInfo)>, OptionsError> {
        let (key, topology) = ("node.join_as", shape.topology());
        let Some(joins) = joins else { return Ok(None) };
        let refused = |allowed: String| self.invalid(key, format!("{joins:?}"), allowed);
        let parts: Vec<&str> = joins.split('/').collect();
        let [dc, rack, number] = parts[..] else {
            return Err(refused("datacenter/rack/node-id, such as eu/r2/10".to_owned()));
        };
        if !(1..=Shape::MAX_NAME).contains(&dc.len()) {
            return Err(refused(format!("a datacenter name of 1 to {} bytes", Shape::MAX_NAME)));
        }
        let number_of = topology.dc_id(dc).unwrap_or_else(|| number_of_datacenter(dc));
        let dc = DcInfo { id: number_of, name: dc.to_owned() };
        let id = number.parse().ok().map(NodeId).filter(|id| topology.node(*id).is_none());
        let id =
            id.ok_or_else(|| refused("a numeric node ID that is not in the topology".to_owned()))?;
        let name = name.filter(|name| topology.node_named(name).is_none()).cloned();
        let name = name.ok_or_else(|| {
            self.missing("node.name", "a joining node needs a name that is not in the topology")
        })?;
        let (rack, capacity) = (rack.to_owned(), Capacity::ONE);
        Ok(Some((NodeInfo { id, name, dc: dc.id, rack, capacity }, dc)))
    }

    fn node<'s>(
        &self,
        given: Option<&str>,
        shape: &'s Shape,
    ) -> Result<&'s NodeInfo, OptionsError> {
        let key = "node.name";
        let nodes = shape.topology().nodes();
        let names = || nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
        match (given, nodes) {
            (Some(name), _) => shape
                .topology()
                .node_named(name)
                .ok_or_else(|| self.invalid(key, format!("{name:?}"), names())),
            (None, [only]) => Ok(only),
            (None, _) => {
                Err(self
                    .missing(key, &format!("add name = \"...\" under [node], one of {}", names())))
            }
        }
    }

    fn peers(
        &self,
        given: &BTreeMap<String, String>,
        me: NodeId,
        topology: &Topology,
        discovery: &DiscoveryOptions,
    ) -> Result<BTreeMap<NodeId, String>, OptionsError> {
        let mut peers = BTreeMap::new();
        for (name, address) in given {
            let key = format!("{PEERS}.{name}");
            if discovery.enrollment.as_ref().is_some_and(|it| !it.has_topology) {
                let why = "[peers] needs `cluster.topology`; set that, or list the address in \
                           `cluster.seeds`";
                return Err(self.conflict(&key, format!("{address:?}"), why.to_owned()));
            }
            let node = topology.node_named(name).ok_or_else(|| {
                let names: Vec<_> = topology.nodes().iter().map(|n| n.name.as_str()).collect();
                self.invalid(&key, format!("{address:?}"), format!("keys for {}", names.join(", ")))
            })?;
            if !is_host_and_port(address) {
                return Err(self.invalid(&key, format!("{address:?}"), "host:port"));
            }
            peers.insert(node.id, address.clone());
        }
        peers.remove(&me);
        let has_others = topology.nodes().iter().any(|node| node.id != me);
        if has_others && peers.is_empty() && discovery.seeds.is_empty() {
            let how = "add seeds = [\"host:port\"] under [cluster], with the internode addresses \
                       of a few nodes";
            return Err(self.missing("cluster.seeds", how));
        }
        Ok(peers)
    }

    fn links(
        &self,
        raw: &raw::Links,
        shape: &Shape,
        joins: bool,
        allow_open: bool,
    ) -> Result<LinksOptions, OptionsError> {
        let listen = self.address("internode.listen", raw.listen.as_deref())?;
        // Others may join a cluster that begins with one node, if it says where.
        let alone = shape.topology().nodes().len() == 1 && !joins && raw.listen.is_none();
        if !alone && !allow_open && !listen.ip().is_loopback() {
            return Err(self.open_listener(
                "internode.listen",
                listen,
                "`tls.internode` is not `required`",
            ));
        }
        let keep_alive = self.millis("internode.keep_alive_ms", raw.keep_alive_ms)?;
        let down_after = self.millis("internode.down_after_ms", raw.down_after_ms)?;
        if down_after < keep_alive * 2 {
            return Err(self.conflict(
                "internode.down_after_ms",
                down_after.as_millis(),
                format!(
                    "`internode.keep_alive_ms` is {}; down_after_ms must be at least twice that, \
                     so that one lost probe does not mark a node down",
                    keep_alive.as_millis()
                ),
            ));
        }
        let gossip_interval =
            self.millis("internode.gossip_interval_ms", raw.gossip_interval_ms)?;
        let listen = (!alone).then_some(listen);
        Ok(LinksOptions {
            listen,
            keep_alive,
            down_after,
            gossip_interval,
            compression: self.switch("internode.compression", raw.compression),
        })
    }

    fn doors(&self, raw: raw::Doors, allow_open: bool) -> Result<DoorsOptions, OptionsError> {
        let password = raw.password.map(Secret::new);
        if password.as_ref().is_some_and(|p| p.expose().is_empty()) {
            return Err(self.invalid("listen.password", "empty", "a non-empty string"));
        }
        let transactions =
            self.word("listen.resp_transactions", raw.resp_transactions.as_deref())?;
        self.word("listen.resp_pipelines", raw.resp_pipelines.as_deref())?;
        let (events, letters) = (raw.resp_keyspace_events.unwrap_or_default(), "Ag$lshzxeKEtdn");
        if !events.chars().all(|letter| letters.contains(letter)) {
            let allowed = format!("letters of `{letters}`");
            return Err(self.invalid("listen.resp_keyspace_events", events, allowed));
        }
        let door = |key, given: Option<String>| -> Result<Option<SocketAddr>, OptionsError> {
            let Some(address) = self.switchable(key, given.as_deref())? else { return Ok(None) };
            if password.is_none() && !allow_open && !address.ip().is_loopback() {
                return Err(self.open_listener(key, address, "no `listen.password` is set"));
            }
            Ok(Some(address))
        };
        let resp_cluster = door("listen.resp_cluster", raw.resp_cluster)?;
        let options = DoorsOptions {
            resp: door("listen.resp", raw.resp)?,
            resp_cluster,
            resp_cluster_announced: self.announced(resp_cluster, raw.resp_cluster_announced)?,
            rest: door("listen.rest", raw.rest)?,
            grpc: door("listen.grpc", raw.grpc)?,
            resp_pipelined_transactions: transactions == "pipelined",
            password: password.clone(),
        };
        Ok(options)
    }

    /// Where Redis Cluster clients are told to go: they connect to no address that stands for all.
    fn announced(
        &self,
        listen: Option<SocketAddr>,
        given: Option<String>,
    ) -> Result<Option<String>, OptionsError> {
        let key = "listen.resp_cluster_announced";
        match &given {
            Some(address) if !is_host_and_port(address) => {
                Err(self.invalid(key, format!("{address:?}"), "host:port"))
            }
            None if listen.is_some_and(|listen| listen.ip().is_unspecified()) => {
                let how = "`listen.resp_cluster` is a wildcard address, so set the address that clients \
                     connect to, such as \"10.0.0.1:6001\"";
                Err(self.missing(key, how))
            }
            _ => Ok(given),
        }
    }

    fn storage(&self, raw: &raw::Storage) -> Result<StorageOptions, OptionsError> {
        let interval = self.millis("storage.sync_interval_ms", raw.sync_interval_ms)?;
        let writes = self.number("storage.sync_writes", raw.sync_writes)?;
        let sync = match self.word("storage.sync", raw.sync.as_deref())? {
            "always" => SyncPolicy::Always,
            "os" => SyncPolicy::Os,
            _ => SyncPolicy::Every { interval, writes: u32::try_from(writes).unwrap_or(u32::MAX) },
        };
        let budget = self.budget(raw)?;
        let size = |mb: u64| usize::try_from(mb << 20).unwrap_or(usize::MAX);
        let rate = self.number("storage.compaction_mb_per_s", raw.compaction_mb_per_s)?;
        Ok(StorageOptions {
            sync,
            memory_bytes: budget.total << 20,
            row_cache_bytes: budget.row_cache << 20,
            merge_cache_bytes: budget.merge_cache << 20,
            block_cache_bytes: budget.block_cache << 20,
            memtable_bytes: size(budget.memtable),
            memtables_bytes: size(budget.memtables),
            compaction_rate: (rate > 0).then_some(rate << 20),
            wal_segment_bytes: self.number("storage.wal_segment_mb", raw.wal_segment_mb)? << 20,
            workers: self.size("storage.workers", raw.workers)?,
        })
    }

    fn replication(
        &self,
        raw: &raw::Replication,
        storage: &StorageOptions,
    ) -> Result<ReplicationOptions, OptionsError> {
        let key = "replication.default_consistency";
        let word = self.word(key, raw.default_consistency.as_deref())?;
        let default_consistency =
            word.parse().map_err(|_refused| self.invalid(key, word, allowed(key)))?;
        let hint_window = self.number("replication.hint_window_s", raw.hint_window_s)?;
        let hint_memory = raw.hint_memory_mb.or(Some(storage.hint_memory_mb()));
        Ok(ReplicationOptions {
            default_consistency,
            request_timeout: self
                .millis("replication.request_timeout_ms", raw.request_timeout_ms)?,
            hint_window: Duration::from_secs(hint_window),
            hint_memory_bytes: self.size("replication.hint_memory_mb", hint_memory)? << 20,
            anti_entropy_interval: self
                .millis("replication.anti_entropy_interval_ms", raw.anti_entropy_interval_ms)?,
        })
    }

    fn forgetting(&self, raw: &raw::Forgetting) -> Result<ForgettingOptions, OptionsError> {
        let seconds = |key, given| Ok(Duration::from_secs(self.number(key, given)?));
        Ok(ForgettingOptions {
            enabled: self.switch("gc.enabled", raw.enabled),
            interval: seconds("gc.interval_s", raw.interval_s)?,
            max_skew: seconds("gc.max_skew_s", raw.max_skew_s)?,
        })
    }

    fn verification(&self, raw: &raw::Verification) -> Result<VerificationOptions, OptionsError> {
        Ok(VerificationOptions {
            enabled: self.switch("verification.enabled", raw.enabled),
            interval: Duration::from_secs(self.number("verification.interval_s", raw.interval_s)?),
        })
    }

    fn telemetry(&self, raw: raw::Telemetry) -> Result<TelemetryOptions, OptionsError> {
        let format = match self.word("telemetry.format", raw.format.as_deref())? {
            "json" => LogFormat::Json,
            _ => LogFormat::Text,
        };
        Ok(TelemetryOptions { level: self.log_level(raw.level)?, format })
    }

    fn limits(&self, raw: &raw::Limits) -> Result<LimitsOptions, OptionsError> {
        Ok(LimitsOptions {
            sizes: Limits {
                key_bytes: self.size("limits.key_bytes", raw.key_bytes)?,
                value_bytes: self.size("limits.value_bytes", raw.value_bytes)?,
                batch_keys: self.size("limits.batch_keys", raw.batch_keys)?,
                page_rows: self.size("limits.page_rows", raw.page_rows)?,
            },
            connections: self.size("limits.connections", raw.connections)?,
        })
    }
}

pub(crate) fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
}
