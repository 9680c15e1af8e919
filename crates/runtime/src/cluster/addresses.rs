//! The addresses that nodes advertise, and the choice of the one to dial.

use std::collections::BTreeMap;

use meridian_topology::{DcNode, Shape};
use meridian_types::NodeId;
use meridian_wire::v1::Member;

/// How many earlier addresses of a node are remembered.
const MAX_FORMER: usize = 8;

/// The latest known record of each member, this node included.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AddressBook(BTreeMap<NodeId, Member>);

impl AddressBook {
    pub(crate) fn get(&self, id: NodeId) -> Option<&Member> {
        self.0.get(&id)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.0.values()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|id, _| keep(*id));
    }

    /// Whether the book has exactly the addresses of this record.
    pub(crate) fn agrees_with(&self, member: &Member) -> bool {
        fn addresses(it: &Member) -> ([&str; 4], bool) {
            ([&it.internode, &it.resp, &it.rest, &it.grpc], it.explicit)
        }
        self.get(NodeId(member.id)).is_some_and(|known| addresses(known) == addresses(member))
    }

    /// Takes a record's addresses in place of the known ones.
    pub(crate) fn replace(&mut self, member: Member) {
        let id = NodeId(member.id);
        let Some(mut old) = self.0.remove(&id) else { return self.supplement(member) };
        let has_moved = !old.internode.is_empty() && old.internode != member.internode;
        if has_moved && !old.former.contains(&old.internode) {
            // The first address stays, because it is the one in the layout and in old files.
            if old.former.len() == MAX_FORMER {
                old.former.remove(1);
            }
            old.former.push(old.internode);
        }
        let reached_at = if member.internode.is_empty() { old.reached_at } else { String::new() };
        let (former, joined) = (old.former, old.joined);
        self.0.insert(id, Member { former, joined, reached_at, linked: false, ..member.clone() });
        self.supplement(member);
    }

    /// Takes from a record only what the book lacks.
    pub(crate) fn supplement(&mut self, member: Member) {
        let new = || Member { linked: false, ..member.clone() };
        let known = self.0.entry(NodeId(member.id)).or_insert_with(new);
        known.joined |= member.joined;
        if known.internode.is_empty() && known.reached_at.is_empty() {
            *known = Member { former: known.former.clone(), joined: known.joined, ..new() };
        }
        for address in member.former {
            if known.former.len() < MAX_FORMER && !known.former.contains(&address) {
                known.former.push(address);
            }
        }
    }

    /// Takes the record of a node that the reporter can reach and this node cannot.
    pub(crate) fn correct(&mut self, member: Member) {
        if !member.internode.is_empty() {
            return self.replace(member);
        }
        if let Some(known) = self.0.get_mut(&NodeId(member.id))
            && known.internode.is_empty()
        {
            known.reached_at.clone_from(&member.reached_at);
        }
        self.supplement(member);
    }

    /// Where to dial a node. `configured` comes from `[peers]` and `decided` from the layout.
    ///
    /// Either may be a deliberate route through a proxy or NAT, so it wins unless the node itself
    /// once advertised it. `internode.advertise` also overrides the layout, which nobody can edit.
    pub(crate) fn dial_address<'a>(
        &'a self,
        id: NodeId,
        configured: Option<&'a str>,
        decided: Option<&'a str>,
    ) -> Option<&'a str> {
        let Some(member) = self.get(id) else { return configured.or(decided) };
        if member.internode.is_empty() {
            let reported = Some(member.reached_at.as_str()).filter(|it| !it.is_empty());
            return configured.or(decided).or(reported);
        }
        let mut routes = configured.into_iter().chain(decided.filter(|_| !member.explicit));
        let route = routes.find(|route| !member.former.iter().any(|former| former == route));
        route.or(Some(&member.internode))
    }
}

/// Whether a record from another node is bounded and safe to print.
pub(crate) fn is_well_formed(member: &Member) -> bool {
    let fits = |text: &String, limit| text.len() <= limit && !text.contains(char::is_control);
    let names = [&member.name, &member.datacenter, &member.rack];
    let addresses =
        [&member.internode, &member.resp, &member.rest, &member.grpc, &member.reached_at];
    names.into_iter().all(|name| !name.is_empty() && fits(name, Shape::MAX_NAME))
        && member.former.len() <= MAX_FORMER
        && addresses.into_iter().chain(&member.former).all(|it| fits(it, DcNode::MAX_ADDRESS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: NodeId = NodeId(7);

    fn at(address: &str) -> Member {
        let (name, datacenter, rack) = ("n".to_owned(), "dc".to_owned(), "r".to_owned());
        Member { id: ID.0, name, datacenter, rack, internode: address.into(), ..Member::default() }
    }

    #[test]
    fn a_route_wins_unless_the_node_has_moved_away_from_it() {
        let mut book = AddressBook::default();
        book.replace(at("first:1"));
        for n in 0..2 * MAX_FORMER {
            book.replace(at(&format!("moved:{n}")));
        }
        book.replace(at("last:1"));
        assert!(is_well_formed(book.get(ID).unwrap()));
        assert_eq!(book.dial_address(ID, Some("first:1"), Some("first:1")), Some("last:1"));
        assert_eq!(book.dial_address(ID, Some("proxy:1"), None), Some("proxy:1"));
        assert_eq!(book.dial_address(ID, None, Some("nat:1")), Some("nat:1"));

        book.replace(Member { explicit: true, ..at("last:1") });
        assert_eq!(book.dial_address(ID, None, Some("nat:1")), Some("last:1"));
        assert_eq!(book.dial_address(ID, Some("proxy:1"), None), Some("proxy:1"));

        // A node that never saw the move learns from the record that its entry is outdated.
        let mut other = AddressBook::default();
        other.supplement(book.get(ID).unwrap().clone());
        assert_eq!(other.dial_address(ID, Some("first:1"), None), Some("last:1"));
    }

    #[test]
    fn another_nodes_route_is_the_last_resort_and_supersedes_nothing() {
        let reported = |address: &str| Member { reached_at: address.into(), ..at("") };
        let mut book = AddressBook::default();
        book.supplement(reported("a:1"));
        book.supplement(reported("b:1"));
        assert_eq!(book.dial_address(ID, None, None), Some("a:1"));
        book.correct(reported("b:1"));
        book.replace(at(""));
        assert_eq!(book.dial_address(ID, None, None), Some("b:1"));

        book.replace(at("own:1"));
        book.correct(reported("c:1"));
        book.supplement(at("stale:1"));
        assert_eq!(book.dial_address(ID, None, None), Some("own:1"));
        assert_eq!(book.dial_address(ID, Some("a:1"), None), Some("a:1"));
    }

    #[test]
    fn oversized_and_unprintable_records_are_rejected() {
        assert!(!is_well_formed(&at(&"x".repeat(300))));
        assert!(!is_well_formed(&Member { name: "a\nb".into(), ..at("a:1") }));
        assert!(!is_well_formed(&Member::default()));
    }
}
