//! Seeds, advertised addresses, and the options of a node that gets its ID from a seed.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use meridian_topology::{Capacity, DcInfo, DcNode, NodeInfo, Shape, ShapeError};
use meridian_types::NodeId;
use meridian_types::catalog::number_of_datacenter;

use crate::OptionsError;
use crate::options::{DoorsOptions, LinksOptions, Options};
use crate::raw::{self, Raw};
use crate::validate::{Validation, is_host_and_port};

/// The most addresses that `cluster.seeds` may list.
pub const MAX_SEEDS: usize = 16;

/// How a node finds its peers, and what it tells them. Addresses are `host:port`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DiscoveryOptions {
    /// The seeds' internode addresses.
    pub seeds: Vec<String>,
    /// How long a new node waits for a seed to accept it.
    pub seed_timeout: Duration,
    /// The text of the topology file, or the name of a built-in topology.
    pub topology: String,
    /// The advertised internode address.
    pub internode: Option<String>,
    /// Whether that comes from `internode.advertise`.
    pub is_explicit: bool,
    /// The advertised RESP address.
    pub resp: Option<String>,
    /// The advertised REST address.
    pub rest: Option<String>,
    /// The advertised gRPC address.
    pub grpc: Option<String>,
    /// Set if the configuration does not determine the node's ID. The ID, the cluster name and the
    /// topology in [`Options`] are then placeholders until [`Options::enroll`] is called.
    pub enrollment: Option<Enrollment>,
}

/// What the configuration says about a node that gets its ID from a seed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Enrollment {
    /// Its datacenter.
    pub datacenter: String,
    /// Its rack.
    pub rack: String,
    /// Whether `cluster.name` is set.
    pub has_cluster_name: bool,
    /// Whether `cluster.topology` is set.
    pub has_topology: bool,
}

impl DiscoveryOptions {
    /// The node and its datacenter until a seed has given it an ID.
    pub(crate) fn placeholder(&self, raw: &raw::Node) -> Option<(NodeInfo, DcInfo)> {
        let Enrollment { datacenter, rack, .. } = self.enrollment.clone()?;
        let (id, name, dc) = (NodeId(0), raw.name.clone()?, number_of_datacenter(&datacenter));
        let node = NodeInfo { id, name, dc, rack, capacity: Capacity::ONE };
        Some((node, DcInfo { id: dc, name: datacenter }))
    }

    /// Whether a seed supplies the value of this key if it is not set.
    pub(crate) fn comes_from_seeds(&self, key: &str) -> bool {
        self.enrollment.is_some() && ["cluster.name", "cluster.topology"].contains(&key)
    }
}

impl Options {
    /// Replaces the placeholders with what a seed answered. A configured cluster name or topology
    /// stays, so that the handshake reports it if it is wrong.
    ///
    /// # Errors
    /// The topology is invalid. The options are unchanged.
    pub fn enroll(&mut self, id: NodeId, cluster: &str, topology: &str) -> Result<(), ShapeError> {
        let Some(enrollment) = self.discovery.enrollment.clone() else { return Ok(()) };
        let Enrollment { datacenter, rack, has_cluster_name, has_topology } = enrollment;
        if !has_topology {
            self.cluster.shape = shape_of(topology)?;
            topology.clone_into(&mut self.discovery.topology);
        }
        if !has_cluster_name {
            cluster.clone_into(&mut self.cluster.name);
        }
        let initial = self.cluster.shape.topology();
        let known_dc = initial.dc_id(&datacenter);
        let dc = known_dc.unwrap_or_else(|| number_of_datacenter(&datacenter));
        let name = self.node.name.clone();
        let is_new = initial.node(id).is_none_or(|node| node.name != name);
        (self.node.id, self.node.dc) = (id, dc);
        self.node.newcomer =
            is_new.then_some(NodeInfo { id, name, dc, rack, capacity: Capacity::ONE });
        self.node.new_dc = known_dc.is_none().then_some(DcInfo { id: dc, name: datacenter });
        Ok(())
    }
}

/// Parses the text of a topology file, or looks up a built-in topology.
pub(crate) fn shape_of(source: &str) -> Result<Shape, ShapeError> {
    if source.contains('\n') { Shape::parse(source) } else { Shape::named(source) }
}

impl Validation<'_> {
    /// The topology and the seeds.
    pub(crate) fn discovery(&self, raw: &Raw) -> Result<(Shape, DiscoveryOptions), OptionsError> {
        let seeds = self.seeds(raw.cluster.seeds.as_deref())?;
        let timeout = self.number("cluster.seed_timeout_s", raw.cluster.seed_timeout_s)?;
        let (shape, topology) = self.shape(raw.cluster.topology.as_deref())?;
        let has_topology = raw.cluster.topology.is_some();
        let is_named = |name: &String| shape.topology().node_named(name).is_some();
        let has_id = raw.node.join_as.is_some()
            || has_topology && raw.node.name.as_ref().is_none_or(is_named);
        let mut enrollment = None;
        if !seeds.is_empty() && !has_id {
            self.plain_name("node.name", raw.node.name.as_deref())?;
            let datacenter = self.plain_name("node.datacenter", raw.node.datacenter.as_deref())?;
            let rack = self.plain_name("node.rack", raw.node.rack.as_deref())?;
            let has_cluster_name = raw.cluster.name.is_some();
            enrollment = Some(Enrollment { datacenter, rack, has_cluster_name, has_topology });
        }
        let seed_timeout = Duration::from_secs(timeout);
        Ok((
            shape,
            DiscoveryOptions { seeds, seed_timeout, topology, enrollment, ..Default::default() },
        ))
    }

    fn seeds(&self, given: Option<&str>) -> Result<Vec<String>, OptionsError> {
        let Some(text) = given else { return Ok(Vec::new()) };
        let seeds: Vec<String> = text.split(',').map(|seed| seed.trim().to_owned()).collect();
        if seeds.len() > MAX_SEEDS || !seeds.iter().all(|seed| is_address(seed)) {
            let allowed =
                format!("1 to {MAX_SEEDS} addresses, such as \"a.example:5001,b.example:5001\"");
            return Err(self.invalid("cluster.seeds", format!("{text:?}"), allowed));
        }
        Ok(seeds)
    }

    /// A name that a topology file would accept.
    fn plain_name(&self, key: &str, given: Option<&str>) -> Result<String, OptionsError> {
        let how =
            "a node that gets its ID from `cluster.seeds` needs a name, a datacenter and a rack";
        let name = given.ok_or_else(|| self.missing(key, how))?;
        check_name(name).map_err(|allowed| self.invalid(key, format!("{name:?}"), allowed))?;
        Ok(name.to_owned())
    }

    /// Refuses a datacenter or rack that contradicts the topology or `node.join_as`.
    pub(crate) fn check_place(
        &self,
        raw: &raw::Node,
        me: &NodeInfo,
        new_dc: Option<&DcInfo>,
        shape: &Shape,
    ) -> Result<(), OptionsError> {
        let dc = new_dc.map(|dc| dc.name.as_str()).or_else(|| shape.topology().dc_name(me.dc));
        let source = if raw.join_as.is_some() { "node.join_as" } else { "cluster.topology" };
        for (key, given, actual) in [
            ("node.datacenter", &raw.datacenter, dc.unwrap_or_default()),
            ("node.rack", &raw.rack, me.rack.as_str()),
        ] {
            if let Some(given) = given.as_ref().filter(|given| *given != actual) {
                let why = format!("`{source}` places {} in {actual:?}", me.name);
                return Err(self.conflict(key, format!("{given:?}"), why));
            }
        }
        Ok(())
    }

    /// Validates `listen.advertise`, and makes it the default host for Redis Cluster clients.
    pub(crate) fn client_host(&self, raw: &mut raw::Doors) -> Result<Option<String>, OptionsError> {
        let Some(given) = &raw.advertise else { return Ok(None) };
        let host = host_of(given).ok_or_else(|| {
            let allowed = "a host name or IP address without a port";
            self.invalid("listen.advertise", format!("{given:?}"), allowed)
        })?;
        if let Some(Ok(listen)) = raw.resp_cluster.as_deref().map(str::parse::<SocketAddr>) {
            raw.resp_cluster_announced.get_or_insert_with(|| format!("{host}:{}", listen.port()));
        }
        Ok(Some(host))
    }

    /// Fills in the advertised addresses.
    pub(crate) fn advertise(
        &self,
        discovery: &mut DiscoveryOptions,
        raw: &raw::Links,
        links: &LinksOptions,
        listeners: &DoorsOptions,
        client_host: Option<String>,
    ) -> Result<(), OptionsError> {
        let internode = self.internode_address(raw.advertise.as_deref(), links.listen)?;
        let is_remote =
            |seed: &&String| seed.parse::<SocketAddr>().is_ok_and(|seed| !seed.ip().is_loopback());
        if !discovery.seeds.is_empty() && internode.is_none() {
            let how = "other nodes cannot dial `internode.listen` as it is written, so set the host \
                       at which they reach this node";
            return Err(self.missing("internode.advertise", how));
        }
        if let Some(seed) = discovery.seeds.iter().find(is_remote)
            && let Some(listen) = links.listen.filter(|listen| listen.ip().is_loopback())
            && raw.advertise.is_none()
        {
            let why = format!("the seed {seed} cannot reach a loopback address");
            return Err(self.conflict("internode.listen", listen, why));
        }
        let internode_host = internode.as_deref().and_then(|it| Some(it.rsplit_once(':')?.0));
        let client = |listen: Option<SocketAddr>| {
            let listen = listen.filter(|listen| listen.port() != 0)?;
            match &client_host {
                Some(host) => Some(format!("{host}:{}", listen.port())),
                None if is_dialable(listen) => Some(listen.to_string()),
                None => Some(format!("{}:{}", internode_host?, listen.port())),
            }
        };
        discovery.resp = client(listeners.resp);
        discovery.rest = client(listeners.rest);
        discovery.grpc = client(listeners.grpc);
        (discovery.internode, discovery.is_explicit) = (internode, raw.advertise.is_some());
        Ok(())
    }

    fn internode_address(
        &self,
        given: Option<&str>,
        listen: Option<SocketAddr>,
    ) -> Result<Option<String>, OptionsError> {
        let key = "internode.advertise";
        let Some(given) = given else {
            return Ok(listen.filter(|listen| is_dialable(*listen)).map(|it| it.to_string()));
        };
        let Some(listen) = listen else {
            let why = "a single node has no internode listener unless `internode.listen` is set";
            return Err(self.conflict(key, format!("{given:?}"), why.to_owned()));
        };
        let address = host_of(given)
            .map_or_else(|| given.to_owned(), |host| format!("{host}:{}", listen.port()));
        if !is_address(&address) {
            return Err(self.invalid(key, format!("{given:?}"), "host or host:port"));
        }
        Ok(Some(address))
    }
}

/// Checks the name of a node, datacenter or rack.
///
/// # Errors
/// A description of the allowed names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    match (1..=Shape::MAX_NAME).contains(&name.len()) && name.bytes().all(is_plain) {
        true => Ok(()),
        false => Err(format!("1 to {} characters from a-z, 0-9 and -", Shape::MAX_NAME)),
    }
}

fn is_dialable(listen: SocketAddr) -> bool {
    !listen.ip().is_unspecified() && listen.port() != 0
}

/// A host name or IP address as it is written before `:port`; `None` for anything else.
fn host_of(text: &str) -> Option<String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => None,
        Ok(IpAddr::V6(ip)) => Some(format!("[{ip}]")),
        Ok(ip) => Some(ip.to_string()),
        Err(_) => {
            let fits = (1..=DcNode::MAX_ADDRESS - ":65535".len()).contains(&text.len());
            (fits && text.bytes().all(is_plain)).then(|| text.to_owned())
        }
    }
}

fn is_address(text: &str) -> bool {
    let is_host = |(host, _): (&str, &str)| host_of(host).is_some_and(|it| it.len() <= host.len());
    is_host_and_port(text) && text.rsplit_once(':').is_some_and(is_host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    const NEW_NODE: &str = "node.name=n4 node.datacenter=local node.rack=a cluster.seeds=seed:5001";

    fn load(settings: &str) -> Result<Options, String> {
        let settings = format!("cluster.secret=0123456789abcdef listen.password=p {settings}");
        let pairs = settings.split(' ').filter_map(|setting| setting.split_once('='));
        let flags = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let loaded = Options::load(&Sources { flags, ..Sources::default() });
        loaded.map(|loaded| loaded.options).map_err(|error| error.to_string())
    }

    #[test]
    fn a_seed_supplies_what_is_not_configured() {
        for extra in ["", "cluster.name=mine cluster.topology=three-node"] {
            let mut options = load(&format!("{NEW_NODE} {extra}")).unwrap();
            options.enroll(NodeId(77), "shop", "three-node").unwrap();
            assert_eq!(options.cluster.name, if extra.is_empty() { "shop" } else { "mine" });
            assert_eq!(options.cluster.shape.name(), "three-node");
            assert_eq!(options.node.newcomer.map(|node| node.id), Some(NodeId(77)));
            assert_eq!(options.node.new_dc, None);
        }
        let mut founder = load(&format!("{NEW_NODE} node.name=local-2")).unwrap();
        founder.enroll(NodeId(2), "shop", "three-node").unwrap();
        assert_eq!((founder.node.id, founder.node.newcomer), (NodeId(2), None));

        let mut far = load(&format!("{NEW_NODE} node.datacenter=ap")).unwrap();
        assert!(far.enroll(NodeId(9), "shop", "/etc/topology.toml").is_err());
        far.enroll(NodeId(9), "shop", "three-node").unwrap();
        assert_eq!(far.node.new_dc.map(|dc| dc.id), Some(number_of_datacenter("ap")));
    }

    #[test]
    fn wildcard_listeners_advertise_the_configured_host() {
        let wildcards = format!(
            "{NEW_NODE} listen.allow_open_listeners=true internode.listen=0.0.0.0:5 \
             listen.grpc=0.0.0.0:9 listen.rest=off"
        );
        for (settings, internode, grpc) in [
            ("internode.advertise=n4.example", "n4.example:5", "n4.example:9"),
            ("internode.advertise=2001:db8::1", "[2001:db8::1]:5", "[2001:db8::1]:9"),
            ("internode.advertise=nat:55 listen.advertise=public", "nat:55", "public:9"),
        ] {
            let found = load(&format!("{wildcards} {settings}")).unwrap().discovery;
            assert_eq!(found.internode.as_deref(), Some(internode));
            assert_eq!((found.grpc.as_deref(), found.rest), (Some(grpc), None));
        }
        assert!(load(&wildcards).unwrap_err().starts_with("`internode.advertise` is not set"));
        let cluster = load("listen.resp_cluster=0.0.0.0:6 listen.advertise=public").unwrap();
        assert_eq!(cluster.doors.resp_cluster_announced.as_deref(), Some("public:6"));
    }

    #[test]
    fn mistakes_name_their_key() {
        for (settings, expected) in [
            ("cluster.seeds=seed", "`cluster.seeds` is \"seed\""),
            ("cluster.seeds=a:1,", "`cluster.seeds` is"),
            ("cluster.seeds=10.0.0.1:5001", "cannot reach a loopback address"),
            ("node.rack=A'", "`node.rack` is \"A'\""),
            ("internode.advertise=0.0.0.0", "`internode.advertise` is"),
            ("listen.advertise=a:1", "`listen.advertise` is"),
            ("peers.local-1=a:1", "[peers] needs `cluster.topology`"),
            ("cluster.topology=three-node node.name=local-1 node.datacenter=eu", "in \"local\""),
        ] {
            let error = load(&format!("{NEW_NODE} {settings}")).unwrap_err();
            assert!(error.contains(expected), "{settings}: {error}");
        }
        let error = load("node.name=n4 cluster.seeds=seed:5001").unwrap_err();
        assert!(error.starts_with("`node.datacenter` is not set"), "{error}");
    }
}
