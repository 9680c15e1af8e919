//! The known nodes, and the order in which a call tries them.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_client_wire::v1::{GetRoutesResponse, RouteNode};
use tokio::time::Instant;

use super::Policy;
use super::ring::Rings;
use crate::node::{Identity, Node};

/// A node that a call may try.
pub(crate) struct Target {
    pub(crate) node: Arc<Node>,
    /// For an advertised address, the identity that it must report before it gets requests. Behind
    /// a tunnel or NAT the address can lead to another node, or to another cluster.
    pub(super) expected: Option<Identity>,
    pub(super) datacenter: Option<String>,
    /// False if a node of its own datacenter reported it as down.
    is_up: bool,
}

impl Target {
    /// Whether a request need not wait for a connection that may never come.
    pub(super) fn is_ready(&self, now: Instant) -> bool {
        let is_there = |expected| self.node.with_identity(|it| it.matches(expected)) == Some(true);
        !self.node.is_avoided(now) && self.expected.as_ref().is_none_or(is_there)
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.node, &other.node)
    }

    pub(super) fn is_in(&self, datacenter: &str) -> bool {
        self.datacenter.as_deref() == Some(datacenter)
    }

    /// Also considers what the node has said since this view was made.
    pub(super) fn may_be_in(&self, datacenter: Option<&str>) -> bool {
        datacenter.is_none_or(|name| {
            let reported = self.node.with_identity(|it| it.datacenter == name);
            reported.unwrap_or_else(|| self.datacenter.is_none() || self.is_in(name))
        })
    }

    /// Whether it has answered without naming its datacenter, and so could be in any.
    pub(super) fn is_anonymous(&self) -> bool {
        self.datacenter.is_none()
            && self.node.is_alive()
            && self.node.with_identity(|_| ()).is_none()
    }

    /// An advertised address that failed may be unroutable, so a call that has an answer from
    /// another node does not wait for it.
    pub(super) fn is_worth_trying(&self, has_answer: bool) -> bool {
        !has_answer || self.expected.is_none() || self.node.failure().is_none()
    }
}

/// An immutable snapshot of the cluster. Without discovery it has only the given endpoints.
#[derive(Default)]
pub(super) struct View {
    pub(super) cluster_id: String,
    /// The preferred datacenter, once discovery has succeeded.
    pub(super) local: Option<String>,
    /// All datacenters of the cluster.
    pub(super) datacenters: Vec<String>,
    pub(super) given: Vec<Arc<Target>>,
    pub(super) members: BTreeMap<String, Arc<Target>>,
}

/// The key of a call, and the rings of its keyspace.
pub(super) type Keyed<'a> = Option<(&'a [u8], &'a Rings)>;

impl View {
    pub(super) fn of_endpoints(nodes: impl IntoIterator<Item = Arc<Node>>) -> Self {
        let target =
            |node| Arc::new(Target { node, expected: None, datacenter: None, is_up: true });
        Self { given: nodes.into_iter().map(target).collect(), ..Self::default() }
    }

    /// The view after a discovery. It keeps the connections to addresses that are still in use.
    pub(super) fn updated(
        &self,
        routes: &GetRoutesResponse,
        policy: &Policy,
        new_node: impl Fn(&str) -> Option<Node>,
    ) -> Self {
        // A node in a partitioned datacenter sees healthy nodes elsewhere as down. Without
        // discovery, no refresh would correct a report.
        let is_up = |member: &RouteNode| {
            member.up || !policy.discovers || member.datacenter != routes.datacenter
        };
        let given = self.given.iter().map(|old| {
            let member = routes.nodes.iter().find(|member| member.grpc == old.node.address());
            let datacenter = (old.node.with_identity(|it| it.datacenter.clone()))
                .or_else(|| old.datacenter.clone())
                .or_else(|| Some(member?.datacenter.clone()));
            let (node, is_up) = (Arc::clone(&old.node), member.is_none_or(is_up));
            Arc::new(Target { node, expected: None, datacenter, is_up })
        });
        let given: Vec<_> = given.collect();
        let target = |member: &RouteNode| {
            let (name, datacenter) = (member.name.clone(), member.datacenter.clone());
            let has_address = |it: &&Arc<Target>| it.node.address() == member.grpc;
            if let Some(given) = given.iter().find(has_address) {
                return Some((name, Arc::clone(given)));
            }
            let node = match self.members.get(&name).filter(has_address) {
                Some(known) => Arc::clone(&known.node),
                None => Arc::new(new_node(&member.grpc)?),
            };
            let cluster_id = routes.cluster_id.clone();
            let expected = Identity { cluster_id, name: name.clone(), datacenter };
            let (datacenter, is_up) = (Some(member.datacenter.clone()), is_up(member));
            Some((name, Arc::new(Target { node, expected: Some(expected), datacenter, is_up })))
        };
        let members = routes.nodes.iter().filter(|_| policy.discovers).filter_map(target).collect();
        let mut datacenters: Vec<_> = routes.nodes.iter().map(|it| it.datacenter.clone()).collect();
        datacenters.sort();
        datacenters.dedup();
        let of_endpoints = || given.iter().find_map(|it| it.datacenter.clone());
        let local = policy.datacenter.clone().or_else(of_endpoints);
        let local = local.or_else(|| Some(routes.datacenter.clone()));
        Self { cluster_id: routes.cluster_id.clone(), local, datacenters, given, members }
    }

    /// Whether the client knows only one address.
    pub(super) fn is_alone(&self) -> bool {
        self.given.len() == 1 && self.members.values().all(|it| it.expected.is_none())
    }

    /// The datacenters that calls may use, best first. One can appear more than once.
    pub(super) fn allowed<'a>(&'a self, policy: &'a Policy) -> impl Iterator<Item = &'a String> {
        // Without a named datacenter, listing an endpoint is the choice to fail over to it.
        let listed = self.given.iter().filter(|_| policy.datacenter.is_none());
        self.local
            .iter()
            .chain(listed.filter_map(|it| it.datacenter.as_ref()))
            .chain(&policy.failover)
    }

    /// The nodes that may be in a datacenter, or else the endpoints, best first. One can appear more
    /// than once. `connect` gets those that were passed over for lack of a verified connection.
    pub(super) fn order<'a>(
        &'a self,
        (datacenter, keyed): (Option<&'a str>, Keyed<'a>),
        policy: &Policy,
        now: Instant,
        mut connect: impl FnMut(&Arc<Target>),
    ) -> impl Iterator<Item = &'a Arc<Target>> {
        let is_chosen =
            |name: &&str| self.local.iter().chain(&policy.failover).any(|it| it == name);
        let chosen = datacenter.filter(is_chosen);
        let nodes = move || {
            let names = keyed
                .zip(chosen)
                .into_iter()
                .flat_map(|((key, rings), it)| rings.replicas(key, it));
            let members = self.members.values().filter(move |_| chosen.is_some());
            let all =
                names.filter_map(|name| self.members.get(name)).chain(&self.given).chain(members);
            all.filter(move |it| datacenter.is_none_or(|name| it.is_in(name)))
        };
        let ready = nodes().filter(move |it| it.is_up || datacenter.is_none()).filter(move |it| {
            let is_ready = it.is_ready(now);
            if !is_ready && !it.node.is_avoided(now) {
                connect(it);
            }
            is_ready
        });
        let rest = std::iter::once_with(move || {
            let unplaced = self.given.iter().filter(|it| it.datacenter.is_none());
            let mut rest = Vec::from_iter(nodes().chain(unplaced));
            rest.sort_by_cached_key(|it| {
                (!it.is_up, it.node.failure().is_some(), it.node.is_avoided(now))
            });
            rest
        });
        ready.chain(rest.flatten())
    }
}

#[cfg(test)]
mod tests {
    use meridian_client_wire::v1::RouteRing;

    use super::*;
    use crate::ClientOptions;

    /// Nodes `us1` to `us4` and `eu1`, each at `NAME:1`. Every key is on `us3` and `us2`.
    struct World {
        view: View,
        rings: Rings,
        policy: Policy,
    }

    fn node(address: &str) -> Option<Node> {
        Node::new(address, &ClientOptions::new([address]), None).ok()
    }

    fn routes(down: &[&str]) -> GetRoutesResponse {
        let member = |name: &str| RouteNode {
            name: name.to_owned(),
            datacenter: name[..2].to_owned(),
            grpc: format!("{name}:1"),
            up: !down.contains(&name),
        };
        let (nodes, replicas) = (vec!["us2".to_owned(), "us3".to_owned()], vec![2, 1]);
        GetRoutesResponse {
            datacenter: "us".to_owned(),
            nodes: ["us1", "us2", "us3", "us4", "eu1"].map(member).into(),
            partitioner: "md5".to_owned(),
            rings: vec![RouteRing { datacenter: "us".to_owned(), nodes, width: 2, replicas }],
            ..GetRoutesResponse::default()
        }
    }

    impl World {
        fn new(given: &[&str], datacenter: Option<&str>, failover: &[&str]) -> Self {
            let policy = Policy {
                datacenter: datacenter.map(str::to_owned),
                failover: failover.iter().map(|it| (*it).to_owned()).collect(),
                ..Policy::default()
            };
            let given = given.iter().map(|name| Arc::new(node(&format!("{name}:1")).unwrap()));
            let view = View::of_endpoints(given).updated(&routes(&[]), &policy, node);
            Self { view, rings: Rings::new(routes(&[])), policy }
        }

        fn connected(self) -> Self {
            for target in self.view.members.values() {
                target.expected.iter().for_each(|it| target.node.identified(it.clone()));
            }
            self
        }

        /// The nodes that a call tries if each attempt fails.
        fn order(&self, has_answer: bool) -> String {
            let (keyed, mut names) = (Some((&b"key"[..], &self.rings)), Vec::new());
            let allowed = self.view.allowed(&self.policy).map(|it| Some(it.as_str()));
            for datacenter in allowed.chain(self.view.local.is_none().then_some(None)) {
                for it in self.view.order((datacenter, keyed), &self.policy, Instant::now(), |_| {})
                {
                    let name = &it.node.address()[..3];
                    if it.is_worth_trying(has_answer) && !names.contains(&name) {
                        names.push(name);
                    }
                }
            }
            names.join(" ")
        }

        fn unreachable_order(&self) -> String {
            self.order(false)
        }
    }

    #[test]
    fn replicas_come_first_and_another_datacenter_only_by_choice() {
        let order = |given, datacenter, failover| {
            World::new(given, datacenter, failover).connected().unreachable_order()
        };
        assert_eq!(order(&["us4"], None, &[]), "us3 us2 us4 us1");
        assert_eq!(order(&["us4"], None, &["eu"]), "us3 us2 us4 us1 eu1");
        assert_eq!(order(&["us4", "eu1"], None, &[]), "us3 us2 us4 us1 eu1");
        assert_eq!(order(&["eu1", "us4"], None, &[]), "eu1 us4");
        assert_eq!(order(&["eu1", "us4"], Some("us"), &[]), "us3 us2 us4 us1");
    }

    #[test]
    fn a_call_uses_its_endpoint_while_the_replicas_are_being_connected() {
        let world = World::new(&["us1"], None, &[]);
        let (keyed, mut connecting) = (Some((&b"key"[..], &world.rings)), Vec::new());
        let connect = |it: &Arc<Target>| connecting.push(it.node.address().to_owned());
        let chosen =
            world.view.order((Some("us"), keyed), &world.policy, Instant::now(), connect).next();
        assert_eq!(chosen.unwrap().node.address(), "us1:1");
        assert_eq!(connecting, ["us3:1", "us2:1"]);
    }

    #[test]
    fn failed_advertised_addresses_are_tried_only_if_no_node_answers() {
        let world = World::new(&["us1"], None, &[]);
        ["us2", "us3", "us4"].iter().for_each(|it| world.view.members[*it].node.fail("no route"));
        assert_eq!(world.order(true), "us1");
        assert_eq!(world.unreachable_order(), "us1 us3 us2 us4");
    }

    #[test]
    fn only_its_own_datacenter_can_report_a_node_as_down() {
        let mut world = World::new(&["us1"], Some("us"), &["eu"]).connected();
        world.view = world.view.updated(&routes(&["us3", "eu1"]), &world.policy, node);
        assert_eq!(world.unreachable_order(), "us2 us1 us4 us3 eu1");
    }

    #[test]
    fn endpoints_are_tried_in_order_and_those_that_failed_last() {
        let mut world = World::new(&["us1", "us2", "us3"], None, &[]);
        world.view = View::of_endpoints(world.view.given.iter().map(|it| Arc::clone(&it.node)));
        world.view.given[0].node.fail("refused");
        assert_eq!(world.unreachable_order(), "us2 us3 us1");
        let later = Instant::now() + ClientOptions::new([""]).avoid;
        let first = world.view.order((None, None), &world.policy, later, |_| {}).next();
        assert_eq!(first.unwrap().node.address(), "us1:1");
    }
}
