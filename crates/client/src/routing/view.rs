//! The known nodes, and the order in which a call tries them.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_client_wire::v1::{GetRoutesResponse, RouteNode};
use meridian_service::RequestError;
use tokio::time::Instant;

use super::Policy;
use super::ring::Rings;
use crate::ClientError;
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
        match &self.expected {
            Some(expected) => self.node.with_identity(|it| it.matches(expected)) == Some(true),
            None => !self.node.is_avoided(now),
        }
    }

    fn is_in(&self, datacenter: &str) -> bool {
        self.datacenter.as_deref() == Some(datacenter)
    }

    /// Whether it is an advertised address that has not failed.
    fn is_promising(&self) -> bool {
        self.expected.is_some() && self.node.failure().is_none()
    }
}

/// The attempts of one call since its last backoff.
#[derive(Default)]
pub(crate) struct Tried {
    nodes: Vec<Arc<Node>>,
    has_answer: bool,
    /// Whether the next attempt should go to another datacenter, if the policy allows one.
    leaves_datacenter: bool,
}

impl Tried {
    /// Records a failed attempt. `is_last_retry` says that only one attempt remains.
    pub(crate) fn note(&mut self, target: &Target, error: &ClientError, is_last_retry: bool) {
        self.nodes.push(Arc::clone(&target.node));
        let answer = error.as_request_error();
        self.has_answer |= answer.is_some_and(|it| *it != RequestError::Stopping);
        self.leaves_datacenter =
            is_last_retry && matches!(answer, Some(RequestError::Unavailable { .. }));
    }

    fn lacks(&self, target: &Target) -> bool {
        !self.nodes.iter().any(|node| Arc::ptr_eq(node, &target.node))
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
        // A node in a partitioned datacenter sees healthy nodes elsewhere as down.
        let is_up = |member: &RouteNode| member.up || member.datacenter != routes.datacenter;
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
        let members = routes.nodes.iter().filter_map(target).collect();
        let mut datacenters: Vec<_> = routes.nodes.iter().map(|it| it.datacenter.clone()).collect();
        datacenters.sort();
        datacenters.dedup();
        let of_endpoints = || given.iter().find_map(|it| it.datacenter.clone());
        let local = policy.datacenter.clone().or_else(of_endpoints);
        let local = local.or_else(|| Some(routes.datacenter.clone()));
        Self { cluster_id: routes.cluster_id.clone(), local, datacenters, given, members }
    }

    /// The first given endpoint that the call has not tried, preferring those that work.
    pub(super) fn choose_endpoint(&self, tried: &Tried, now: Instant) -> Option<&Arc<Target>> {
        let untried = || self.given.iter().filter(|it| tried.lacks(it));
        untried().find(|it| it.is_ready(now)).or_else(|| untried().next())
    }

    /// The best node that the call has not tried. `connect` gets the better ones that were passed
    /// over because they have no verified connection.
    pub(super) fn choose<'a>(
        &'a self,
        keyed: Keyed<'a>,
        (policy, tried): (&'a Policy, &Tried),
        now: Instant,
        mut connect: impl FnMut(&Arc<Target>),
    ) -> Option<&'a Arc<Target>> {
        let Some(local) = &self.local else { return self.choose_endpoint(tried, now) };
        let mut best_in = |datacenter: &'a str| {
            let usable =
                || self.nodes_in(datacenter, keyed).filter(|it| it.is_up && tried.lacks(it));
            let ready = usable().find(|it| {
                let is_ready = it.is_ready(now);
                if !is_ready && it.expected.is_some() {
                    connect(it);
                }
                is_ready
            });
            ready.or_else(|| usable().find(|it| it.is_promising()))
        };
        if !tried.leaves_datacenter
            && let Some(target) = best_in(local)
        {
            return Some(target);
        }
        // Without a named datacenter, listing an endpoint is the choice to fail over to it.
        let is_allowed = |it: &&Arc<Target>| policy.datacenter.is_none() || it.datacenter.is_none();
        let endpoints = || self.given.iter().filter(is_allowed).filter(|it| tried.lacks(it));
        // An advertised address that failed may be unroutable, so a call that can reach another
        // node does not wait for it.
        let is_worth_trying = |it: &&Arc<Target>| {
            tried.lacks(it) && (!tried.has_answer || it.expected.is_none() || it.is_promising())
        };
        let allowed = std::iter::once(local).chain(&policy.failover);
        let mut last_resort = allowed.flat_map(|datacenter| self.nodes_in(datacenter, keyed));
        (endpoints().find(|it| !it.is_in(local) && it.is_ready(now)))
            .or_else(|| policy.failover.iter().find_map(|datacenter| best_in(datacenter)))
            .or_else(|| best_in(local))
            .or_else(|| endpoints().next())
            .or_else(|| last_resort.find(is_worth_trying))
    }

    /// The key's replicas in a datacenter, then its given endpoints, then all its nodes.
    fn nodes_in<'a>(
        &'a self,
        datacenter: &'a str,
        keyed: Keyed<'a>,
    ) -> impl Iterator<Item = &'a Arc<Target>> {
        let replicas = keyed.into_iter().flat_map(|(key, rings)| rings.replicas(key, datacenter));
        let replicas = replicas.filter_map(|name| self.members.get(name));
        let all = replicas.chain(&self.given).chain(self.members.values());
        all.filter(|it| it.is_in(datacenter))
    }
}

#[cfg(test)]
mod tests {
    use meridian_client_wire::v1::RouteRing;
    use meridian_types::ConsistencyLevel;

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

    fn unavailable() -> ClientError {
        let (level, missing, rebuilding) = (ConsistencyLevel::LocalQuorum, vec![], vec![]);
        RequestError::Unavailable { level, missing, rebuilding }.into()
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

        /// The nodes that a call tries if each attempt fails with `error`.
        fn order(&self, error: &ClientError, attempts: usize) -> String {
            let (mut tried, mut names) = (Tried::default(), Vec::new());
            let keyed = Some((&b"key"[..], &self.rings));
            while names.len() < attempts
                && let Some(target) =
                    self.view.choose(keyed, (&self.policy, &tried), Instant::now(), |_| {})
            {
                names.push(&target.node.address()[..3]);
                tried.note(target, error, names.len() + 1 == attempts);
            }
            names.join(" ")
        }

        fn unreachable_order(&self) -> String {
            self.order(&ClientError::NotReached { why: String::new() }, 100)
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
    fn the_last_attempt_leaves_a_datacenter_without_a_quorum_if_it_may() {
        let order = |failover| {
            World::new(&["us1"], Some("us"), failover).connected().order(&unavailable(), 3)
        };
        assert_eq!(order(&["eu"]), "us3 us2 eu1");
        assert_eq!(order(&[]), "us3 us2 us1");
    }

    #[test]
    fn a_call_uses_its_endpoint_while_the_replicas_are_being_connected() {
        let world = World::new(&["us1"], None, &[]);
        let (keyed, mut connecting) = (Some((&b"key"[..], &world.rings)), Vec::new());
        let connect = |it: &Arc<Target>| connecting.push(it.node.address().to_owned());
        let tried = Tried::default();
        let chosen = world.view.choose(keyed, (&world.policy, &tried), Instant::now(), connect);
        assert_eq!(chosen.unwrap().node.address(), "us1:1");
        assert_eq!(connecting, ["us3:1", "us2:1"]);
    }

    #[test]
    fn failed_advertised_addresses_are_tried_only_if_no_node_answers() {
        let world = World::new(&["us1"], None, &[]);
        ["us2", "us3", "us4"].iter().for_each(|it| world.view.members[*it].node.fail("no route"));
        assert_eq!(world.order(&unavailable(), 100), "us1");
        assert_eq!(world.unreachable_order(), "us1 us3 us2 us4");
    }

    #[test]
    fn only_its_own_datacenter_can_report_a_node_as_down() {
        let mut world = World::new(&["us1"], Some("us"), &["eu"]).connected();
        world.view = world.view.updated(&routes(&["us3", "eu1"]), &world.policy, node);
        assert_eq!(world.unreachable_order(), "us2 us1 us4 eu1 us3");
    }

    #[test]
    fn endpoints_are_tried_in_order_and_those_that_failed_last() {
        let mut world = World::new(&["us1", "us2", "us3"], None, &[]);
        world.view = View::of_endpoints(world.view.given.iter().map(|it| Arc::clone(&it.node)));
        world.view.given[0].node.fail("refused");
        assert_eq!(world.unreachable_order(), "us2 us3 us1");
        let later = Instant::now() + ClientOptions::new([""]).avoid;
        let first = world.view.choose_endpoint(&Tried::default(), later);
        assert_eq!(first.unwrap().node.address(), "us1:1");
    }
}
