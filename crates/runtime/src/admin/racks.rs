//! The findings of `doctor` about racks.

use std::collections::{BTreeMap, BTreeSet};

use meridian_service::{Aspect, Finding, Severity};
use meridian_topology::racks::{majority_rack, small_racks};
use meridian_topology::{DcInfo, Placement, Topology};

use crate::cluster::CatalogView;

/// Keyspaces with the same problem share a finding. All are notices, because an operator may
/// have no better racks, and `doctor` must still succeed then.
pub(super) fn rack_findings(topology: &Topology, catalog: &CatalogView) -> Vec<Finding> {
    let mut keyspaces = BTreeMap::<Problem, Vec<&str>>::new();
    for keyspace in catalog.keyspaces() {
        // The plan of a running change has described its result.
        let is_settled =
            |dc: &&DcInfo| keyspace.decided.get(&dc.id).is_none_or(|it| it.is_settled());
        for dc in topology.dcs().iter().filter(is_settled) {
            for problem in problems(topology, dc, &keyspace.placement) {
                keyspaces.entry(problem).or_default().push(&keyspace.def.name);
            }
        }
    }
    let finding = |(problem, keyspaces): (Problem, Vec<&str>)| Finding {
        severity: Severity::Notice,
        aspect: Aspect::Data,
        what: format!("{} (keyspaces: {})", problem.what, keyspaces.join(", ")),
        help: problem.help.to_owned(),
    };
    keyspaces.into_iter().map(finding).collect()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Problem {
    what: String,
    help: &'static str,
}

fn problems(topology: &Topology, dc: &DcInfo, placement: &Placement) -> Vec<Problem> {
    let racks: BTreeSet<&str> = topology.nodes_in(dc.id).map(|node| node.rack.as_str()).collect();
    // A datacenter with one rack does not use racks.
    if racks.len() < 2 {
        return Vec::new();
    }
    let lists = || placement.vnode_count().vnodes().map(|it| placement.replicas(it).in_dc(dc.id));
    let small = small_racks(topology, dc.id, lists()).into_iter().map(|rack| Problem {
        what: format!("{} has uneven racks: {rack}", dc.name),
        help: "add nodes to that rack, or even the racks out with `meridian layout move-rack`",
    });
    let critical: BTreeSet<&str> = lists().filter_map(|it| majority_rack(topology, it)).collect();
    let critical = (!critical.is_empty()).then(|| Problem {
        what: format!(
            "{}: rack {} holds a majority of the replicas of some keys, which lose their quorum if \
             it fails",
            dc.name,
            Vec::from_iter(critical).join(" or ")
        ),
        help: "spread the nodes over at least three racks of equal size",
    });
    small.chain(critical).collect()
}
