//! Members in an order, found by place as well as by rank.
//!
//! A list of short lists: a place is searched for in both, a rank is counted along the first one. Of a
//! million members that are some thousand numbers.

/// What a member is ordered by, and its name.
pub(crate) type Member = (u64, Box<[u8]>);

/// Members of one short list, at most. To add one moves those behind it.
const TOGETHER: usize = 512;

/// What a member takes beside its name, about: its place, room to grow, and what the allocator needs.
pub(crate) const MEMBER_BYTES: usize = 56;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Ranked {
    /// None of them is empty.
    lists: Vec<Vec<Member>>,
    len: usize,
    bytes: usize,
}

impl Ranked {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// What it takes of memory, about.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The list that a member is in, or belongs to.
    fn list_of(&self, member: &Member) -> usize {
        self.lists.partition_point(|list| list[0] <= *member).saturating_sub(1)
    }

    pub(crate) fn insert(&mut self, member: Member) {
        let at = self.list_of(&member);
        if self.lists.is_empty() {
            self.lists.push(Vec::new());
        }
        let list = &mut self.lists[at];
        let Err(place) = list.binary_search(&member) else { return };
        self.len += 1;
        self.bytes += MEMBER_BYTES + member.1.len();
        list.insert(place, member);
        if list.len() == TOGETHER {
            let behind = list.split_off(TOGETHER / 2);
            self.lists.insert(at + 1, behind);
        }
    }

    pub(crate) fn remove(&mut self, member: &Member) {
        let at = self.list_of(member);
        let Some(list) = self.lists.get(at) else { return };
        if let Ok(place) = list.binary_search(member) {
            self.remove_at(at, place);
        }
    }

    fn remove_at(&mut self, at: usize, place: usize) -> Member {
        let member = self.lists[at].remove(place);
        self.len -= 1;
        self.bytes -= MEMBER_BYTES + member.1.len();
        if self.lists[at].is_empty() {
            self.lists.remove(at);
        }
        member
    }

    pub(crate) fn last(&self) -> Option<&Member> {
        self.lists.last()?.last()
    }

    pub(crate) fn pop_first(&mut self) -> Option<Member> {
        (self.len > 0).then(|| self.remove_at(0, 0))
    }

    pub(crate) fn pop_last(&mut self) -> Option<Member> {
        let last = self.lists.last()?.len() - 1;
        Some(self.remove_at(self.lists.len() - 1, last))
    }

    /// The members from a rank on, in their order.
    pub(crate) fn from(&self, mut rank: usize) -> impl Iterator<Item = &Member> {
        let before = self.lists.iter().take_while(|list| {
            let is_before = rank >= list.len();
            rank -= if is_before { list.len() } else { 0 };
            is_before
        });
        let before = before.count();
        self.lists[before..].iter().flatten().skip(rank)
    }

    /// How many members lie before a place, whether or not one lies there.
    pub(crate) fn rank_of(&self, place: &Member) -> usize {
        let at = self.list_of(place);
        let before = self.lists[..at].iter().map(Vec::len).sum::<usize>();
        before + self.lists.get(at).map_or(0, |list| list.partition_point(|one| one < place))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn member(n: u64) -> Member {
        (n / 3, n.to_be_bytes().into())
    }

    /// Against a set, which knows no ranks: mostly additions at first, then mostly removals.
    #[test]
    fn it_has_what_a_set_has() {
        let (mut ranked, mut set, mut random) = (Ranked::default(), BTreeSet::new(), 7_u64);
        for step in 0..40_000_u64 {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            let one = member((random >> 33) % 9_000);
            let adds = (random >> 13) % 10 < if step < 20_000 { 8 } else { 2 };
            if adds {
                ranked.insert(one.clone());
                set.insert(one);
            } else {
                ranked.remove(&one);
                set.remove(&one);
            }
            assert_eq!(ranked.len(), set.len());
            if step % 4_000 == 1 {
                assert!(ranked.from(0).eq(&set));
                let rank = set.len() / 2;
                assert_eq!(ranked.from(rank).next(), set.iter().nth(rank));
                for n in [0, 1_000, 4_711, 9_000] {
                    assert_eq!(ranked.rank_of(&member(n)), set.range(..member(n)).count());
                }
                assert_eq!(ranked.from(set.len()).next(), None);
            }
        }
        while let Some(last) = set.pop_last() {
            assert_eq!(ranked.pop_last(), Some(last));
            assert_eq!(ranked.pop_first(), set.pop_first());
        }
        assert_eq!((ranked.len(), ranked.bytes(), ranked.lists.len()), (0, 0, 0));
    }
}
