//! Members of sets and sorted sets in the order in which they are taken, in memory.
//!
//! Rows lie in the order of names, and removed ones stay among them for a while. So who is to take the
//! lowest score, or any member, would pass all of them, each time. Here are only the members that show
//! something. Whoever changes a row takes its member out as it was and puts it in as it is, under the lock
//! of the vnode, as with [`crate::vnode::cardinality_cache`].
//!
//! What does not fit is left out at the other end: the lowest scores are enough for who takes the lowest,
//! and of a set the lowest hashes are as good as any. When they are used up, the rows are looked at again.
//! For a range of scores, the members before the range are left out first.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_crdt::Row;
use meridian_crdt::typed::{Element, Kind, Selected, Selection, Span, Subkey, Tally};
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{KeyspaceId, VnodeId};
use parking_lot::Mutex;

use super::member_selection::{Members, Shape, by_score, place_of};
use super::ranked_list::{MEMBER_BYTES, Member};
use crate::vnode::cardinality_cache::TalliedKey;

/// All orders of a node together; those that nobody took from for the longest time go.
pub(crate) const ORDERS_BYTES: usize = 128 << 20;

/// One order: some hundred thousand members. More than [`Selection::MAX_COUNT`] of the longest names.
pub(crate) const ORDER_BYTES: usize = ORDERS_BYTES / 2;

/// The index of a list is halved instead of evicted while it is larger than this.
const LIST_END_BYTES: usize = 2 << 20;

/// What an order takes beside its members, about.
const EMPTY_BYTES: usize = 512;

/// The members of one key.
#[derive(Debug)]
pub(crate) struct Order {
    vnode: (KeyspaceId, VnodeId),
    members: Members,
    /// Of all rows, also of those that did not fit.
    tally: Tally,
    /// The first one that is kept, where those before it did not fit.
    from: Option<Member>,
    /// The first one that is not, where those behind did not.
    until: Option<Member>,
    /// The number of members before `from`, and from `until` on. A list's stored index omits them.
    left_out: (u64, u64),
    /// Whether they are taken from the highest on: what does not fit goes at the other end.
    reversed: bool,
    /// The score at which the last selection started. Members before it go first.
    anchor: Option<u64>,
    /// The look at all rows that is under way, and what came (or went) since it began.
    begun: Option<u64>,
    changes: Vec<(Element, bool)>,
    changes_bytes: usize,
    /// Of all uses, the last one of this.
    used: u64,
}

impl Order {
    fn new(vnode: (KeyspaceId, VnodeId), reversed: bool) -> Self {
        Self {
            vnode,
            members: Members::default(),
            tally: Tally::default(),
            from: None,
            until: None,
            left_out: (0, 0),
            reversed,
            anchor: None,
            begun: None,
            changes: Vec::new(),
            changes_bytes: 0,
            used: 0,
        }
    }

    fn bytes(&self) -> usize {
        EMPTY_BYTES + self.members.bytes() + self.changes_bytes
    }

    /// Adds a row as it is.
    pub(crate) fn add(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        self.tally.add(subkey, row)?;
        if let Some(element) = Element::of(subkey, row)? {
            self.note(element.indexed(subkey), true);
        }
        Ok(())
    }

    /// Takes a row away as it was.
    pub(crate) fn take(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        self.tally.take(subkey, row)?;
        if let Some(element) = Element::of(subkey, row)? {
            self.note(element.indexed(subkey), false);
        }
        Ok(())
    }

    /// Adds or removes a member without changing the tally.
    pub(crate) fn note(&mut self, element: Element, is_there: bool) {
        let Some(place) = place_of(&element) else { return };
        if self.begun.is_some() {
            self.changes_bytes += MEMBER_BYTES + place.1.len();
            self.changes.push((element, is_there));
        } else if let Some(count) = self.left_out_with(&place) {
            *count = count.saturating_add_signed(if is_there { 1 } else { -1 });
        } else if is_there {
            self.members.insert(place, &element);
            self.fit(ORDER_BYTES);
        } else {
            self.members.ranked.remove(&place);
        }
    }

    /// The count that includes a member outside the indexed part.
    fn left_out_with(&mut self, place: &Member) -> Option<&mut u64> {
        if self.from.as_ref().is_some_and(|from| place < from) {
            return Some(&mut self.left_out.0);
        }
        self.until.as_ref().is_some_and(|until| until <= place).then_some(&mut self.left_out.1)
    }

    fn fit(&mut self, bytes: usize) {
        while self.members.bytes() > bytes {
            let ranked = &mut self.members.ranked;
            let drops_lowest = match (self.anchor, self.reversed) {
                (None, reversed) => reversed,
                (Some(anchor), false) => ranked.from(0).next().is_some_and(|it| it.0 < anchor),
                (Some(anchor), true) => ranked.last().is_some_and(|it| it.0 <= anchor),
            };
            if drops_lowest {
                let successor = |(place, name): Member| (place, [&name[..], &[0]].concat().into());
                self.from = ranked.pop_first().map(successor);
                self.left_out.0 += 1;
            } else {
                self.until = ranked.pop_last();
                self.left_out.1 += 1;
            }
        }
    }

    /// Whether a new partial index of a sorted set would serve a selection better than this one.
    pub(crate) fn should_move(&self, selection: &Selection) -> bool {
        let len = self.members.ranked.len();
        match &selection.span {
            Span::Random { .. } | Span::Member(_) => false,
            _ if self.is_whole() => false,
            // The next pages of a long range cannot move the index.
            Span::All if self.is_drained() => true,
            Span::All => {
                !self.has(selection) && selection.skip.saturating_add(selection.count) <= len as u64
            }
            Span::Scores(min, max) => {
                let closed = |bound: &Bound<f64>| score_at(bound).map_or(*bound, Bound::Included);
                let is_too_wide =
                    || self.members.between(&closed(min), &closed(max)).len() > len / 8 * 7;
                !self.has_scores(min, max) && (self.is_drained() || !is_too_wide())
            }
        }
    }

    fn is_drained(&self) -> bool {
        self.members.bytes() < ORDER_BYTES / 2
    }

    /// Of a key that has just lost all its elements; `None` where what was there is not known.
    pub(crate) fn emptied(&self) -> Option<Box<Self>> {
        let empty = || Self { used: self.used, ..Self::new(self.vnode, self.reversed) };
        self.begun.is_none().then(|| Box::new(empty()))
    }

    /// The sum over all rows, once the index is built.
    pub(crate) fn tally(&self) -> Option<Tally> {
        self.begun.is_none().then_some(self.tally)
    }

    /// Selects members; `None` if the index lacks some that the selection may find. The count of a
    /// span without bounds includes only the members in the index.
    pub(crate) fn select(
        &mut self,
        selection: &Selection,
        named: Option<&Element>,
    ) -> Option<Selected> {
        if matches!(selection.span, Span::Member(_)) && self.members.shape == Shape::Scores {
            return self.rank(selection, named);
        }
        let has_range = self.has(selection);
        if has_range && selection.count > 0 {
            (self.reversed, self.anchor) = (selection.reversed, anchor_of(selection));
        }
        has_range.then(|| self.members.select(selection, named))
    }

    /// Ranks a member of a sorted set, if it is in the indexed part or does not exist.
    fn rank(&mut self, selection: &Selection, named: Option<&Element>) -> Option<Selected> {
        let Some(place) = named.and_then(place_of) else { return Some(Selected::default()) };
        let is_indexed = self.left_out_with(&place).is_none();
        let mut selected = is_indexed.then(|| self.members.select(selection, named))?;
        selected.count += if selection.reversed { self.left_out.1 } else { self.left_out.0 };
        Some(selected)
    }

    fn has_scores(&self, min: &Bound<f64>, max: &Bound<f64>) -> bool {
        let place = |bound| score_at(bound).map(by_score);
        self.from.as_ref().is_none_or(|from| place(min).is_some_and(|min| from.0 < min))
            && self.until.as_ref().is_none_or(|end| place(max).is_some_and(|max| max < end.0))
    }

    fn is_whole(&self) -> bool {
        self.begun.is_none() && self.from.is_none() && self.until.is_none()
    }

    /// Whether it has all that a selection may find. Any part of a set will do for who takes any.
    fn has(&self, selection: &Selection) -> bool {
        let reaches = match selection.span {
            Span::All if selection.reversed => self.until.is_none(),
            Span::All => self.from.is_none(),
            Span::Random { .. } => true,
            Span::Scores(min, max) => return self.begun.is_none() && self.has_scores(&min, &max),
            Span::Member(_) => false,
        };
        let wanted = selection.skip.saturating_add(selection.count);
        self.is_whole()
            || self.begun.is_none() && reaches && self.members.ranked.len() as u64 >= wanted
    }
}

const fn score_at(bound: &Bound<f64>) -> Option<f64> {
    match bound {
        Bound::Included(score) | Bound::Excluded(score) => Some(*score),
        Bound::Unbounded => None,
    }
}

fn anchor_of(selection: &Selection) -> Option<u64> {
    let Span::Scores(min, max) = &selection.span else { return None };
    score_at(if selection.reversed { max } else { min }).map(by_score)
}

/// The stored form of a list's index.
impl Order {
    pub(crate) const fn vnode(&self) -> (KeyspaceId, VnodeId) {
        self.vnode
    }

    /// Drops the half that is further from the end being popped; false if too little would remain.
    pub(crate) fn halve(&mut self) -> bool {
        let may_shrink = self.members.ranked.len() as u64 > 2 * Selection::MAX_COUNT;
        if may_shrink {
            self.fit(self.members.bytes() / 2);
        }
        may_shrink
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Self { vnode: (keyspace, vnode), tally, from, until, reversed, .. } = self;
        [keyspace.0.into(), vnode.0.into(), tally.rows].into_iter().for_each(|it| put_u64(out, it));
        out.extend_from_slice(&tally.digest.to_be_bytes());
        out.push(
            u8::from(*reversed) | u8::from(from.is_some()) << 1 | u8::from(until.is_some()) << 2,
        );
        let first = Member::default();
        from.iter().chain(until).for_each(|bound| put_member(out, &first, bound));
        put_u64(out, self.members.ranked.len() as u64);
        let mut previous = &first;
        for member in self.members.ranked.from(0) {
            put_member(out, std::mem::replace(&mut previous, member), member);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>, what: &'static str) -> Result<Self, DecodeError> {
        let vnode = (KeyspaceId(reader.u32(what)?), VnodeId(reader.u32(what)?));
        let (rows, high, low) =
            (reader.u64(what)?, reader.fixed_u64(what)?, reader.fixed_u64(what)?);
        let (flags, mut previous) = (reader.u8(what)?, Member::default());
        let mut order = Self::new(vnode, flags & 1 != 0);
        order.tally = Tally { rows, nested: 0, digest: u128::from(high) << 64 | u128::from(low) };
        for (bound, flag) in [(&mut order.from, 2), (&mut order.until, 4)] {
            *bound =
                (flags & flag != 0).then(|| read_member(reader, &previous, what)).transpose()?;
        }
        order.members.shape = Shape::Positions;
        for _ in 0..reader.u64(what)? {
            previous = read_member(reader, &previous, what)?;
            order.members.ranked.insert(previous.clone());
        }
        Ok(order)
    }
}

/// Writes a member as its difference from a lower one.
fn put_member(out: &mut Vec<u8>, previous: &Member, (place, name): &Member) {
    let shared = name.iter().zip(&previous.1).take_while(|(one, other)| one == other).count();
    put_u64(out, place.wrapping_sub(previous.0));
    put_u64(out, shared as u64);
    put_bytes(out, &name[shared..]);
}

fn read_member(
    reader: &mut Reader<'_>,
    previous: &Member,
    what: &'static str,
) -> Result<Member, DecodeError> {
    let place = previous.0.wrapping_add(reader.u64(what)?);
    let shared =
        previous.1.get(..reader.u32(what)? as usize).ok_or_else(|| reader.invalid(what))?;
    Ok((place, [shared, reader.bytes(what)?].concat().into()))
}

/// What an order says to a reader, who must be shown the whole.
#[derive(Debug)]
pub(crate) enum Told {
    /// Nothing: the rows have to be looked at first.
    Nothing,
    /// It does not fit, with all these elements.
    Part(Tally),
    /// This, of all these elements.
    Whole(Selected, Tally),
}

/// See the module. Its lock is taken behind that of a vnode, which knows whether any of its keys has an order:
/// writers to others need none of this.
#[derive(Debug, Default)]
pub(crate) struct MemberIndexes {
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    orders: BTreeMap<TalliedKey, Box<Order>>,
    by_use: BTreeMap<u64, TalliedKey>,
    uses: u64,
    bytes: usize,
}

impl Kept {
    fn take(&mut self, key: &TalliedKey) -> Option<Box<Order>> {
        let order = self.orders.remove(key)?;
        self.by_use.remove(&order.used);
        self.bytes -= order.bytes();
        Some(order)
    }

    fn put(&mut self, key: TalliedKey, order: Box<Order>) {
        self.bytes += order.bytes();
        self.by_use.insert(order.used, key.clone());
        self.orders.insert(key, order);
        while self.bytes > ORDERS_BYTES {
            let Some((_, oldest)) = self.by_use.first_key_value() else { break };
            let oldest = oldest.clone();
            let Some(mut order) = self.take(&oldest) else { break };
            // Long queues that evicted each other would be scanned for every pop.
            let is_list = order.members.shape == Shape::Positions;
            if is_list && order.bytes() > LIST_END_BYTES && order.halve() {
                self.bytes += order.bytes();
                self.by_use.insert(order.used, oldest.clone());
                self.orders.insert(oldest, order);
            }
        }
    }

    fn use_now(&mut self, order: &mut Order) {
        self.uses += 1;
        order.used = self.uses;
    }
}

impl MemberIndexes {
    /// Takes an order out while a row is changed: if that fails, it is found anew.
    pub(crate) fn take(&self, key: &TalliedKey) -> Option<Box<Order>> {
        self.kept.lock().take(key)
    }

    pub(crate) fn put(&self, key: TalliedKey, order: Box<Order>) {
        self.kept.lock().put(key, order);
    }

    /// Takes a built index out for a transaction. An index that is still being built stays.
    pub(crate) fn borrow(&self, key: &TalliedKey) -> Option<Box<Order>> {
        let mut kept = self.kept.lock();
        kept.orders.get(key).filter(|order| order.begun.is_none())?;
        kept.take(key)
    }

    /// Caches an index as the most recently used one.
    pub(crate) fn give_back(&self, key: TalliedKey, mut order: Box<Order>) {
        let mut kept = self.kept.lock();
        kept.take(&key);
        kept.use_now(&mut order);
        kept.put(key, order);
    }

    /// Takes out the built indexes of one kind, the most recently used first.
    pub(crate) fn take_all(&self, kind: Kind) -> Vec<(TalliedKey, Box<Order>)> {
        let mut keys: Vec<_> = self.kept.lock().by_use.values().rev().cloned().collect();
        keys.retain(|key| key.1.last() == Some(&(kind as u8)));
        keys.into_iter().filter_map(|key| self.borrow(&key).map(|order| (key, order))).collect()
    }

    /// The sum over a key's rows, if its index is built.
    pub(crate) fn tally(&self, key: &TalliedKey) -> Option<Tally> {
        self.kept.lock().orders.get(key)?.tally()
    }

    /// Begins to note what changes, from the moment that somebody looks at all rows of. `None` where the
    /// order is known.
    pub(crate) fn begin(
        &self,
        key: &TalliedKey,
        vnode: (KeyspaceId, VnodeId),
        selection: &Selection,
    ) -> Option<u64> {
        let mut kept = self.kept.lock();
        let is_sorted = key.1.last() == Some(&(Kind::SortedSet as u8));
        let known = kept.orders.get(key).filter(|order| order.has(selection));
        if known.is_some_and(|order| !(is_sorted && order.should_move(selection))) {
            return None;
        }
        kept.take(key);
        let mut order = Box::new(Order::new(vnode, selection.reversed));
        kept.use_now(&mut order);
        order.begun = Some(order.used);
        let begun = order.begun;
        kept.put(key.clone(), order);
        begun
    }

    /// All rows of that moment were looked at, and show these members.
    pub(crate) fn arranged(&self, key: &TalliedKey, begun: u64, found: Found) {
        let mut kept = self.kept.lock();
        // Somebody else may have begun anew, or it had to go.
        if kept.orders.get(key).is_none_or(|order| order.begun != Some(begun)) {
            return;
        }
        let Some(begun) = kept.take(key) else { return };
        let Order { changes, used, tally, .. } = *begun;
        let tally = found.0.tally.plus(tally);
        let mut order = Box::new(Order { used, tally, ..found.0 });
        changes.into_iter().for_each(|(element, is_there)| order.note(element, is_there));
        kept.put(key.clone(), order);
    }

    /// What a reader finds, who says what is there under the name that he asks for.
    pub(crate) fn tell(
        &self,
        key: &TalliedKey,
        selection: &Selection,
        named: Option<&Element>,
    ) -> Told {
        let mut kept = self.kept.lock();
        let Some(mut order) = kept.take(key) else { return Told::Nothing };
        let told = match (order.begun, order.is_whole()) {
            (Some(_), _) => Told::Nothing,
            (None, false) => Told::Part(order.tally),
            (None, true) => Told::Whole(order.members.select(selection, named), order.tally),
        };
        kept.use_now(&mut order);
        kept.put(key.clone(), order);
        told
    }

    /// Whether a key has members; `None` where that is not known.
    pub(crate) fn has_members(&self, key: &TalliedKey) -> Option<bool> {
        let kept = self.kept.lock();
        let order = kept.orders.get(key)?;
        let has_some = order.members.ranked.len() > 0;
        (has_some || order.is_whole()).then_some(has_some)
    }

    /// Rows of a vnode were changed in a way that nobody notes.
    pub(crate) fn forget(&self, vnode: (KeyspaceId, VnodeId)) {
        let mut kept = self.kept.lock();
        let of_vnode = kept.orders.iter().filter(|(_, order)| order.vnode == vnode);
        let keys: Vec<_> = of_vnode.map(|(key, _)| key.clone()).collect();
        for key in keys {
            kept.take(&key);
        }
    }
}

/// Members that somebody finds who looks at all rows.
#[derive(Debug)]
pub(crate) struct Found(Order);

impl Found {
    pub(crate) fn new(vnode: (KeyspaceId, VnodeId), selection: &Selection) -> Self {
        Self(Order { anchor: anchor_of(selection), ..Order::new(vnode, selection.reversed) })
    }

    pub(crate) fn add(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        self.0.add(subkey, row)
    }

    pub(crate) fn into_order(self) -> Box<Order> {
        Box::new(self.0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_types::TableId;

    use super::*;

    const VNODE: (KeyspaceId, VnodeId) = (KeyspaceId(1), VnodeId(2));
    const MOST: u64 = Selection::MAX_COUNT;

    fn first(reversed: bool, count: u64) -> Selection {
        Selection { span: Span::All, reversed, skip: 0, count }
    }

    /// With the longest name that any configuration allows.
    fn member(n: u32) -> Element {
        Element::Scored(vec![0; 60_000].into(), n.into())
    }

    #[test]
    fn what_does_not_fit_goes_at_the_other_end() {
        for reversed in [false, true] {
            let mut order = Order::new(VNODE, reversed);
            (0..2_000).for_each(|n| order.note(member(n), true));
            assert!(order.bytes() <= ORDER_BYTES + EMPTY_BYTES && !order.is_whole());
            assert!(order.has(&first(reversed, MOST)), "as many as anybody may ask for");
            assert!(!order.has(&first(reversed, 1_999)) && !order.has(&first(!reversed, 1)));
            let wanted: Vec<u32> =
                if reversed { (1_000..2_000).rev().collect() } else { (0..1_000).collect() };
            let members =
                |order: &Order| order.members.select(&first(reversed, MOST), None).members;
            assert!(members(&order).into_iter().eq(wanted.iter().map(|n| member(*n))));
            // What comes where nothing is kept stays unknown, and the rest is used up.
            let beyond = member(if reversed { 0 } else { 3_000 });
            order.note(beyond.clone(), true);
            wanted.into_iter().for_each(|n| order.note(member(n), false));
            assert!(!order.has(&first(reversed, MOST)) && !members(&order).contains(&beyond));
        }
    }

    #[test]
    fn a_partial_index_moves_once_to_any_range_of_scores_that_fits() {
        for reversed in [false, true] {
            let scores = |min, max| Selection {
                span: Span::Scores(Bound::Excluded(min), Bound::Included(max)),
                ..first(reversed, 1)
            };
            let build = |selection: &Selection| {
                let mut order = Found::new(VNODE, selection).into_order();
                (0..3_000).for_each(|n| order.note(member(n * 7 % 3_000), true));
                assert!(!order.should_move(selection));
                order
            };
            let (middle, wide) = (scores(1_200.5, 1_800.5), scores(5.0, 2_990.0));
            let mut order = build(&wide);
            assert!(order.select(&wide, None).is_none() && order.should_move(&middle));
            let mut order = build(&middle);
            let members = vec![member(if reversed { 1_800 } else { 1_201 })];
            assert!(order.select(&middle, None) == Some(Selected { members, count: 600 }));
            assert!(order.should_move(&first(reversed, 1)));
        }
    }

    #[test]
    fn who_was_used_last_stays() {
        let orders = MemberIndexes::default();
        let key = |n: u8| (TableId(1), Bytes::copy_from_slice(&[n]));
        let one = first(false, 1);
        for n in 0..3 {
            let begun = orders.begin(&key(n), VNODE, &one).unwrap();
            let mut found = Found::new(VNODE, &one);
            (0..800).for_each(|n| found.0.note(member(n), true));
            orders.arranged(&key(n), begun, found);
            assert!(matches!(orders.tell(&key(0), &one, None), Told::Whole(..)));
        }
        let known: Vec<_> = (0..3).map(|n| orders.has_members(&key(n)).is_some()).collect();
        assert_eq!(known, [true, false, true]);
        assert!(orders.kept.lock().bytes <= ORDERS_BYTES);
        orders.forget(VNODE);
        assert_eq!(orders.has_members(&key(0)), None);
        assert_eq!(orders.kept.lock().bytes, 0);
    }
}
