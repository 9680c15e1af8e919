//! Decides whether a rebuild makes a node unready.

use std::collections::BTreeSet;

use meridian_types::{NodeId, VnodeId};

/// Whether node `me` refuses reads of a vnode that it can rebuild from intact nodes: a quorum of
/// the vnode's replicas, or all the others. Stopping one of those now could take the quorum away.
///
/// `vnodes` lists the replicas of a keyspace, and a node is intact if it `serves` all of its own.
/// An intact node is never catching up, so this cannot hold for all nodes at once, even if all are
/// new or have lost power. Nor does it hold for a vnode that has no intact replica left.
#[must_use]
pub fn is_catching_up(
    me: NodeId,
    vnodes: &[(VnodeId, &[NodeId])],
    serves: &dyn Fn(NodeId, VnodeId) -> bool,
) -> bool {
    let refused = vnodes.iter().filter(|(vnode, nodes)| nodes.contains(&me) && !serves(me, *vnode));
    let mut refused = refused.peekable();
    if refused.peek().is_none() {
        return false;
    }
    let mut impaired = BTreeSet::from([me]);
    for (vnode, nodes) in vnodes {
        impaired.extend(nodes.iter().filter(|node| !serves(**node, *vnode)));
    }
    refused.any(|(_, nodes)| {
        let intact = nodes.iter().filter(|node| !impaired.contains(node)).count();
        intact > nodes.len() / 2 || (intact > 0 && intact == nodes.len() - 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text is a vnode, with a column for each node: `+` serves, `-` does not, and a space is
    /// no replica.
    fn catching_up(states: &[&str]) -> Vec<u32> {
        let nodes = |text: &&str| {
            let replicas = (0..).zip(text.chars()).filter(|(_, state)| *state != ' ');
            replicas.map(|(node, _)| NodeId(node)).collect()
        };
        let replicas: Vec<Vec<_>> = states.iter().map(nodes).collect();
        let vnodes = Vec::from_iter((0..).map(VnodeId).zip(replicas.iter().map(Vec::as_slice)));
        let serves = |node: NodeId, vnode: VnodeId| {
            states[vnode.0 as usize].as_bytes()[node.0 as usize] == b'+'
        };
        (0..5).filter(|node| is_catching_up(NodeId(*node), &vnodes, &serves)).collect()
    }

    #[test]
    fn a_node_catches_up_until_its_last_vnode_serves() {
        assert_eq!(catching_up(&["+++", "++-"]), [2]);
        assert_eq!(catching_up(&["-+"]), [0]);
        assert_eq!(catching_up(&["--+++"]), [0, 1]);
        assert_eq!(catching_up(&["-++ ", " ++-"]), [0, 3]);
    }

    #[test]
    fn no_node_waits_unless_intact_nodes_can_end_the_wait() {
        for states in [&["+++"][..], &["-"], &["---"], &["--+"], &["-++", "+-+", "++-"]] {
            assert!(catching_up(states).is_empty(), "{states:?}");
        }
    }
}
