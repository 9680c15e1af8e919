//! The configuration that a node compares with its peers, and the findings about refused handshakes.

use std::collections::BTreeMap;

use meridian_service::{Aspect, Finding, Severity};
use meridian_topology::{KeyspaceMap, NodeInfo, Topology};
use meridian_transport::{HandshakeRefusal, LinkProblem, NodeProfile, PeerState};
use meridian_types::{NodeId, murmur3};

use crate::env::{Network, NodeOptions};

/// Up to this many nodes are compared one by one. A larger cluster has too many handshakes for that.
const LISTED_NODES: usize = 32;

/// The profile of this process. It describes the topology file, which never changes, and not the
/// current layout: a node that missed a topology change needs its links to learn about it.
pub(crate) fn handshake_profile(options: &NodeOptions, process: u64) -> NodeProfile {
    let settings = settings(&options.topology, &options.default_replication);
    let profile = NodeProfile::new(process, &options.secret);
    settings.into_iter().fold(profile, |profile, (name, value)| profile.with_setting(name, value))
}

/// Everything in a topology file that decides where a key is stored. Peers compare these names and
/// values as text, so they are part of the internode protocol.
fn settings(topology: &Topology, replication: &KeyspaceMap) -> Vec<(String, String)> {
    let dc_name = |dc| topology.dc_name(dc).unwrap_or_default();
    let describe = |NodeInfo { name, dc, rack, capacity, .. }: &NodeInfo| {
        format!("{name} in {}, rack {rack}, capacity {capacity}", dc_name(*dc))
    };
    let factors: Vec<_> =
        replication.iter().map(|(dc, n)| format!("{}={n}", dc_name(dc))).collect();
    let nodes = topology.nodes();
    let (listed, rest) = nodes.split_at(LISTED_NODES.min(nodes.len()));
    let mut settings = vec![
        ("partitioner".to_owned(), topology.partitioner().to_string()),
        ("node count".to_owned(), nodes.len().to_string()),
        ("vnode count".to_owned(), topology.initial_vnode_count().get().to_string()),
        ("replication".to_owned(), factors.join(",")),
    ];
    if rest.is_empty() {
        settings.extend(listed.iter().map(|node| (format!("node {}", node.id), describe(node))));
    }
    for (part, nodes) in
        [("up to", listed), ("after", rest)].into_iter().filter(|_| !rest.is_empty())
    {
        let checksum =
            murmur3::x64_128(Vec::from_iter(nodes.iter().map(describe)).join("\n").as_bytes());
        settings.push((format!("checksum {part} node {LISTED_NODES}"), format!("{checksum:032x}")));
    }
    settings.into_iter().map(|(name, value)| (format!("topology {name}"), value)).collect()
}

/// Why a peer refuses this node, if it does.
pub(super) fn refusal_by(peer: &PeerState) -> Option<&HandshakeRefusal> {
    match &peer.problem {
        Some(LinkProblem::Refused(refusal)) => Some(refusal),
        _ => None,
    }
}

/// One finding for each node that refuses this one, or that this one refused recently.
pub(crate) fn handshake_findings(links: &dyn Network, topology: &Topology) -> Vec<Finding> {
    let name =
        |id: NodeId| topology.node(id).map_or_else(|| format!("node {id}"), |it| it.name.clone());
    let dialed = links.states().into_iter();
    let dialed = dialed.filter_map(|peer| Some((peer.id, refusal_by(&peer)?.clone())));
    // A restarted peer dials at once, while this node's last dial may have met its predecessor.
    let refusals: BTreeMap<_, _> =
        dialed.chain(links.refusals()).filter(|(_, why)| remedy(why).is_some()).collect();
    let finding = |(node, refusal): (NodeId, HandshakeRefusal)| {
        Some(Finding {
            severity: Severity::Warning,
            aspect: Aspect::Cluster,
            what: format!(
                "a handshake with {} was refused: {}",
                name(node),
                refusal.describe(name)
            ),
            help: remedy(&refusal)?.to_owned(),
        })
    };
    refusals.into_iter().filter_map(finding).collect()
}

fn remedy(refusal: &HandshakeRefusal) -> Option<&'static str> {
    Some(match refusal {
        HandshakeRefusal::OtherConfiguration { .. } => {
            "use the cluster's original topology file and the same cluster.secret on every node"
        }
        HandshakeRefusal::DuplicateNode => {
            "run one process for each node.name; this warning clears five minutes after the last attempt"
        }
        HandshakeRefusal::OtherCluster { .. } => "check cluster.name and the addresses in [peers]",
        HandshakeRefusal::OtherNode { .. } | HandshakeRefusal::Malformed => {
            "check the addresses in [peers] and in `meridian nodes`"
        }
        HandshakeRefusal::OtherProtocol { .. } => {
            "follow the route for its release in docs/upgrading.md"
        }
        // Normal just before a node joins and just after it is removed.
        HandshakeRefusal::UnknownPeer => return None,
    })
}

#[cfg(test)]
mod tests {
    use meridian_topology::Shape;
    use meridian_wire::replica::{OLDEST_PROTOCOL, PROTOCOL};

    use super::*;

    fn settings_of(nodes: usize, last_rack: &str) -> Vec<(String, String)> {
        let mut text =
            "name = 't'\nabout = 't'\n[replication]\nus = 1\n[[datacenters]]\nname = 'us'\n"
                .to_owned();
        for n in 1..=nodes {
            let rack = if n == nodes { last_rack } else { "a" };
            text += &format!("[[datacenters.nodes]]\nname = 'us-{n}'\nrack = '{rack}'\n");
        }
        let shape = Shape::parse(&text).unwrap();
        settings(shape.topology(), shape.replication())
    }

    #[test]
    fn the_text_that_peers_compare_is_stable() {
        let expected = [
            ("topology partitioner", "slot-murmur3"),
            ("topology node count", "1"),
            ("topology vnode count", "256"),
            ("topology replication", "us=1"),
            ("topology node 1", "us-1 in us, rack b, capacity 1"),
        ];
        assert_eq!(settings_of(1, "b"), expected.map(|(name, value)| (name.into(), value.into())));
    }

    #[test]
    fn the_refusal_of_protocol_5_names_the_route() {
        let refusal =
            |theirs| HandshakeRefusal::OtherProtocol { ours: PROTOCOL, theirs }.to_string();
        let old = refusal(OLDEST_PROTOCOL - 1);
        assert!(old.contains("upgrade every node to 0.1.3") && old.contains("at once"), "{old}");
        assert!(refusal(PROTOCOL + 1).ends_with("upgrade the older node"));
    }

    #[test]
    fn a_large_topology_is_compared_in_full_with_a_bounded_number_of_settings() {
        assert_ne!(settings_of(100, "a"), settings_of(100, "b"));
        assert_eq!(settings_of(100, "a").len(), settings_of(LISTED_NODES + 1, "a").len());
    }
}
