//! Gives a new node its ID, and tracks the nodes that wait for `layout join`.

use std::collections::BTreeMap;

use meridian_topology::{NodeInfo, Topology};
use meridian_types::catalog::number_of_datacenter;
use meridian_types::{DcId, Millis, NodeId, murmur3};
use meridian_wire::v1::Member;

/// How many nodes may wait to join.
const MAX_WAITING: usize = 256;

/// A waiting node reports every second. It holds its name for this long after a report.
const HOLDS_NAME_MS: u64 = 3_000;

/// It is listed for this long.
const LISTED_MS: u64 = 10_000;

/// Why a caller is not accepted.
#[derive(Debug, PartialEq)]
pub(super) struct Refusal {
    pub(super) why: String,
    /// Whether the same request may succeed later.
    pub(super) retry: bool,
}

impl Refusal {
    pub(super) fn for_good(why: String) -> Self {
        Self { why, retry: false }
    }

    pub(super) fn for_now(why: String) -> Self {
        Self { why, retry: true }
    }
}

/// The nodes that a seed knows.
#[derive(Clone, Copy)]
pub(super) struct Known<'a> {
    pub(super) current: &'a Topology,
    /// Its nodes keep their names and IDs even after they are removed.
    pub(super) initial: &'a Topology,
}

impl Known<'_> {
    fn find(&self, wanted: impl Fn(&NodeInfo) -> bool) -> Option<&NodeInfo> {
        self.current.nodes().iter().chain(self.initial.nodes()).find(|node| wanted(node))
    }
}

/// The running nodes that are not members, by name, each with the time of its last report.
#[derive(Default)]
pub(crate) struct Waiting(BTreeMap<String, (Member, Millis)>);

impl Waiting {
    pub(super) fn list(&mut self, known: Known<'_>, now: Millis) -> Vec<Member> {
        self.expire(known, now);
        self.0.values().map(|(member, _)| member.clone()).collect()
    }

    /// The ID of a node with an empty data directory: its old one if the name is known.
    pub(super) fn enroll(
        &mut self,
        node: &Member,
        known: Known<'_>,
        is_running: impl Fn(NodeId) -> bool,
        now: Millis,
    ) -> Result<NodeId, Refusal> {
        let name = &node.name;
        if let Some(old) = known.find(|old| old.name == *name) {
            let dc = known.initial.dc_name(old.dc).unwrap_or_default();
            if (dc, &old.rack) != (&node.datacenter, &node.rack) {
                return Err(Refusal::for_good(format!(
                    "the name `{name}` is taken by a node in datacenter {dc}, rack {}. Choose \
                     another node.name, or set that datacenter and rack to replace the node",
                    old.rack
                )));
            }
            return if is_running(old.id) { Err(name_in_use(name)) } else { Ok(old.id) };
        }
        self.expire(known, now);
        let dc = known.current.dc_id(&node.datacenter);
        let dc = dc.unwrap_or_else(|| number_of_datacenter(&node.datacenter));
        let mut candidates = (0..u32::MAX).map(|attempt| id_for(dc, name, attempt));
        let id = candidates.find(|id| self.holder(*id, name, known).is_none());
        let id = id.ok_or_else(|| Refusal::for_good("no node ID is free".to_owned()))?;
        self.note(Member { id: id.0, ..node.clone() }, known, now)?;
        Ok(id)
    }

    /// Records the report of a node that is not a member.
    pub(super) fn note(
        &mut self,
        node: Member,
        known: Known<'_>,
        now: Millis,
    ) -> Result<(), Refusal> {
        self.expire(known, now);
        let Member { id, name, .. } = &node;
        if let Some(other) = self.holder(NodeId(*id), name, known) {
            return Err(Refusal::for_good(format!(
                "node ID {id} belongs to `{other}`; `{name}` needs another ID and an empty data \
                 directory"
            )));
        }
        if let Some(old) = known.find(|old| old.name == *name && old.id.0 != *id) {
            return Err(Refusal::for_good(format!(
                "the name `{name}` is taken by node {}",
                old.id
            )));
        }
        match self.0.get(name) {
            Some((other, seen))
                if other.internode != node.internode && now.since(*seen) < HOLDS_NAME_MS =>
            {
                Err(name_in_use(name))
            }
            None if self.0.len() >= MAX_WAITING => {
                Err(Refusal::for_now(format!("{MAX_WAITING} nodes are already waiting to join")))
            }
            _ => {
                self.0.insert(name.clone(), (node, now));
                Ok(())
            }
        }
    }

    /// The node with another name that has this ID.
    fn holder(&self, id: NodeId, name: &str, known: Known<'_>) -> Option<String> {
        let member = known.find(|node| node.id == id).map(|node| &node.name);
        let waiting = self.0.values().filter(|(it, _)| it.id == id.0).map(|(it, _)| &it.name);
        member.into_iter().chain(waiting).find(|other| *other != name).cloned()
    }

    fn expire(&mut self, known: Known<'_>, now: Millis) {
        self.0.retain(|name, (_, seen)| {
            now.since(*seen) < LISTED_MS && known.find(|node| node.name == *name).is_none()
        });
    }
}

fn name_in_use(name: &str) -> Refusal {
    Refusal::for_now(format!(
        "the name `{name}` is taken by a running node. Choose another node.name, or stop that node \
         to replace it"
    ))
}

/// A candidate ID. Each datacenter has its own range, so its layout chain alone keeps IDs unique.
/// Within the range, the hash of the name avoids the IDs of removed nodes, which nobody records.
fn id_for(dc: DcId, name: &str, attempt: u32) -> NodeId {
    // An initial datacenter has an ID below 64, and a later one has bit 15 set.
    let (prefix, bits) = if dc.0 < 64 { (64 + dc.0, 21) } else { (dc.0, 16) };
    let hash = murmur3::x64_128(format!("{name}/{attempt}").as_bytes());
    let offset = u32::try_from(hash >> (128 - bits)).unwrap_or_default();
    NodeId(u32::from(prefix) << bits | offset)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meridian_topology::Shape;

    use super::*;

    fn node(name: &str, datacenter: &str, rack: &str) -> Member {
        let (name, datacenter, rack) = (name.into(), datacenter.into(), rack.into());
        Member { name, datacenter, rack, internode: "here:1".into(), ..Member::default() }
    }

    #[test]
    fn a_known_name_gets_its_old_id_only_in_its_place_and_while_the_node_is_down() {
        let shape = Shape::named("three-node").unwrap();
        let known = Known { current: shape.topology(), initial: shape.topology() };
        let old = &shape.topology().nodes()[1];
        let enroll = |rack, is_running| {
            let node = node(&old.name, "local", rack);
            Waiting::default()
                .enroll(&node, known, |_| is_running, Millis(0))
                .map_err(|it| it.retry)
        };
        assert_eq!(enroll(&old.rack, false), Ok(old.id));
        assert_eq!(enroll(&old.rack, true), Err(true));
        assert_eq!(enroll("elsewhere", false), Err(false));
    }

    #[test]
    fn names_with_one_hash_get_different_ids() {
        let shape = Shape::named("three-node").unwrap();
        let known = Known { current: shape.topology(), initial: shape.topology() };
        let (dc, mut seen) = (number_of_datacenter("ap"), BTreeMap::new());
        let twins = (0..)
            .map(|n| format!("ap-{n}"))
            .find_map(|name| Some([seen.insert(id_for(dc, &name, 0), name.clone())?, name]));
        let [first, second] = twins.unwrap().map(|name| node(&name, "ap", "a"));
        let (mut waiting, now) = (Waiting::default(), Millis(0));
        let id = waiting.enroll(&first, known, |_| false, now).unwrap();
        // Another seed, which has not heard of the first node, hands out the same ID.
        assert!(waiting.note(Member { id: id.0, ..second.clone() }, known, now).is_err());
        assert_ne!(waiting.enroll(&second, known, |_| false, now).unwrap(), id);
        assert_eq!(waiting.enroll(&first, known, |_| false, now), Ok(id));
    }

    #[test]
    fn datacenters_have_disjoint_ranges() {
        let dcs = [0, 1, 63, 1 << 15, u16::MAX].map(DcId);
        let ranges = dcs.map(|dc| {
            let ids: BTreeSet<_> = (0..2_000).map(|attempt| id_for(dc, "n", attempt).0).collect();
            (*ids.first().unwrap(), *ids.last().unwrap())
        });
        assert!(ranges[0].0 as usize > Topology::MAX_NODES);
        assert!(ranges.windows(2).all(|pair| pair[0].1 < pair[1].0), "{ranges:?}");
    }

    #[test]
    fn a_waiting_node_holds_its_name_until_it_falls_silent() {
        let shape = Shape::named("three-node").unwrap();
        let known = Known { current: shape.topology(), initial: shape.topology() };
        let (mut waiting, first) = (Waiting::default(), node("n4", "local", "a"));
        let second = Member { internode: "there:1".into(), ..first.clone() };
        let id = waiting.enroll(&first, known, |_| false, Millis(0)).unwrap();
        assert_eq!(waiting.enroll(&second, known, |_| false, Millis(1)), Err(name_in_use("n4")));
        assert_eq!(waiting.enroll(&second, known, |_| false, Millis(HOLDS_NAME_MS)), Ok(id));
        assert_eq!(waiting.list(known, Millis(LISTED_MS)).len(), 1);
        assert_eq!(waiting.list(known, Millis(HOLDS_NAME_MS + LISTED_MS)), []);
    }
}
