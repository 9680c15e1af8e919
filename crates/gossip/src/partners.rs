//! Whom a node speaks to in a round.

use std::collections::{BTreeMap, BTreeSet};

use meridian_base::random::SplitMix64;
use meridian_types::{DcId, NodeId, NodeState};

use crate::exchange::Records;
use crate::options::GossipOptions;

/// While all nodes are up, neighbours share the exchanges with other datacenters: in so many rounds, each has
/// one per datacenter. They are most of the traffic between idle datacenters.
const CALM_ROUNDS: usize = 4;

/// Some peers of the own datacenter and outside that are not down, and now and then one that is.
///
/// A node that is down is tried by each other with a probability of one in those that are not, so that
/// the whole cluster tries it about once a round, however large it is. That is how the two sides
/// of a cut find each other again, and how a node that nobody has heard of yet, which is one that the
/// configuration names, is met.
pub(crate) fn choose(
    records: &Records,
    contacts: &BTreeMap<NodeId, DcId>,
    me: NodeId,
    options: &GossipOptions,
    random: &mut SplitMix64,
) -> Vec<NodeId> {
    let mut peers = contacts.clone();
    for (&node, record) in records {
        match record.lived() {
            Some(lived) => peers.insert(node, lived.dc),
            None => peers.remove(&node),
        };
    }
    let home = peers.remove(&me);
    let is_down = |node: &NodeId| records.get(node).is_none_or(|r| r.judged == NodeState::Down);
    let (mut down, up): (Vec<_>, Vec<_>) = peers.into_iter().partition(|(node, _)| is_down(node));
    let live = up.len();
    let (mut near, mut far): (Vec<_>, Vec<_>) =
        up.into_iter().partition(|(_, dc)| Some(*dc) == home);

    let is_calm = near.len() >= 2
        && !far.is_empty()
        && down.is_empty()
        && records.values().all(|it| it.judged != NodeState::Suspect);
    let remote_dcs = BTreeSet::from_iter(far.iter().map(|(_, dc)| *dc)).len();
    let remote_peers =
        if is_calm && random.index(CALM_ROUNDS) >= remote_dcs { 0 } else { options.remote_peers };
    let mut chosen = random.draw(&mut near, options.local_peers);
    chosen.extend(random.draw(&mut far, remote_peers));
    // Who knows nobody speaks to as many all the same.
    let wanted = options.local_peers + remote_peers;
    let tries = match wanted.saturating_sub(chosen.len()) {
        0 => usize::from(random.index(live + 1) < down.len()),
        missing => missing,
    };
    chosen.extend(random.draw(&mut down, tries));
    chosen.into_iter().map(|(node, _)| node).collect()
}
