//! An outline shows, covers and joins as its row does, whenever its replica made the summary.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::summary::{MergeResult, Summary, Union};
use meridian_crdt::{Actor, ConflictPolicy, Context, Delta, Dot, Entry, Row, RowVersion};
use meridian_types::{Hlc, Incarnation, Millis, NodeId};
use proptest::prelude::*;

const POLICY: ConflictPolicy = ConflictPolicy::Siblings;
const FUNCTION: u64 = 7;
const WRITES: usize = 12;

fn dot(number: usize) -> Dot {
    let actor = Actor { node: NodeId(1 + u32::from(number % 2 == 1)), incarnation: Incarnation(1) };
    Dot::new(actor, 1 + number as u64 / 2)
}

/// Write `number` adds its own number. A few replace earlier ones, or expire at time 100.
fn writes() -> impl Strategy<Value = Vec<Delta>> {
    let write = |(number, (kind, mask)): (usize, (u8, u16))| {
        let replaced = (0..number).filter(|earlier| kind == 0 && mask >> earlier & 1 == 1);
        let entry = Entry {
            dot: dot(number),
            stamp: Hlc::new(Millis(1 + number as u64), 0),
            expires: (kind == 1).then_some(Millis(100)),
            value: Some(vec![u8::try_from(number).expect("few writes")].into()),
        };
        Delta { entry, context: replaced.map(dot).collect() }
    };
    prop::collection::vec((0..12_u8, any::<u16>()), WRITES).prop_map(move |kinds| {
        let mut writes = Vec::from_iter(kinds.into_iter().enumerate().map(write));
        // A context covers what the writes in it have replaced.
        for later in 0..WRITES {
            for earlier in (0..later).rev() {
                if writes[later].context.contains(dot(earlier)) {
                    let inherited = writes[earlier].context.clone();
                    writes[later].context.union_with(&inherited);
                }
            }
        }
        writes
    })
}

fn union(entries: &[Entry]) -> Vec<u8> {
    let numbers = entries.iter().flat_map(|it| it.value.as_deref().expect("a value"));
    BTreeSet::from_iter(numbers.copied()).into_iter().collect()
}

fn shown(row: &Row, now: u64) -> Option<Vec<u8>> {
    row.merge_inputs(FUNCTION, Millis(now)).map(|inputs| union(&inputs))
}

/// A replica, which keeps its outline as the store does.
#[derive(Clone, Debug, Default)]
struct Replica {
    whole: RowVersion,
    outline: Option<Row>,
}

impl Replica {
    /// Each step is a write, and the number of additions that a summary after it leaves listed.
    fn after(writes: &[Delta], steps: &[(usize, Option<usize>)]) -> Self {
        let mut replica = Self::default();
        for &(write, keep) in steps {
            replica.apply(&writes[write]);
            keep.into_iter().for_each(|keep| replica.summarise(keep));
        }
        replica
    }

    fn apply(&mut self, delta: &Delta) {
        if Arc::make_mut(&mut self.whole.clock).insert(delta.entry.dot) {
            self.whole.row.apply_keeping_context(POLICY, delta.clone());
            self.whole.row.strip(&self.whole.clock);
            self.outline = self.outline.take().filter(|_| delta.context.is_empty()).map(|it| {
                let additions = it.entries().iter().chain([&delta.entry]).cloned();
                Row::outline(it.summary().expect("an outline").clone(), additions)
            });
        }
    }

    fn summarise(&mut self, keep: usize) {
        let read = self.read();
        let inputs = read.row.merge_inputs(FUNCTION, Millis(50)).expect("nothing has expired");
        let (value, dots) = (union(&inputs).into(), Bytes::new());
        let merged = MergeResult { function: FUNCTION, inputs: &inputs, value, dots };
        let summary = read.summarise((keep, Millis(0)), Some(merged)).expect("no renewals");
        assert_eq!(Summary::from_bytes(&summary.to_bytes().into()).as_ref(), Ok(&summary));
        self.outline = Some(self.whole.row.under(summary).expect("no write since"));
    }

    fn read(&self) -> RowVersion {
        let row = self.outline.as_ref().unwrap_or(&self.whole.row).clone();
        RowVersion { row, clock: self.whole.clock.clone() }
    }
}

fn steps() -> impl Strategy<Value = Vec<(usize, Option<usize>)>> {
    prop::collection::vec((0..WRITES, prop::option::weighted(0.3, 0..WRITES)), 1..3 * WRITES)
}

proptest! {
    #[test]
    fn an_outline_stands_for_its_row(writes in writes(), steps in steps()) {
        let replica = Replica::after(&writes, &steps);
        let (RowVersion { row, clock }, outline) = (&replica.whole, replica.read().row);
        prop_assert_eq!(outline.set_digest(), row.set_digest());
        prop_assert_eq!(outline.reader_context(clock), row.reader_context(clock));
        prop_assert_eq!(outline.extent().values, row.entries().len());
        prop_assert_eq!(shown(&outline, 50), shown(row, 50));
        prop_assert!(shown(&outline, 100).is_none_or(|it| Some(it) == shown(row, 100)));
        prop_assert!(outline.summary().is_none() || outline.merge_inputs(8, Millis(50)).is_none());
    }

    #[test]
    fn a_union_is_the_join_of_the_rows(writes in writes(), all in prop::collection::vec(steps(), 2..4)) {
        let mut replicas = Vec::from_iter(all.iter().map(|steps| Replica::after(&writes, steps)));
        let mut reads = Vec::from_iter(replicas.iter().map(Replica::read));
        let known = reads[0].row.full_context(&reads[0].clock);
        reads[1].row = reads[1].row.clone().abridged(&known);
        if let Some(Union { row, lacking, .. }) = Union::of(&Vec::from_iter(&reads)) {
            let joined = Replica::after(&writes, &all.concat()).whole.row;
            prop_assert_eq!(row.set_digest(), joined.set_digest());
            prop_assert_eq!(shown(&row, 50), shown(&joined, 50));
            for (replica, lacking) in replicas.iter_mut().zip(lacking) {
                for entry in lacking.entries() {
                    replica.apply(&Delta { entry: entry.clone(), context: Context::default() });
                }
                prop_assert_eq!(replica.whole.row.entries(), joined.entries());
            }
        }
    }

    #[test]
    fn a_summary_fits_a_later_row_only_if_it_is_still_true(writes in writes(), before in steps(), later in steps()) {
        let mut replica = Replica::after(&writes, &before);
        replica.summarise(3);
        let summary = replica.read().row.summary().unwrap().clone();
        later.iter().for_each(|(write, _)| replica.apply(&writes[*write]));
        let outline = replica.whole.row.under(summary);
        prop_assert!(outline.is_some() || replica.outline.is_none());
        prop_assert!(outline.is_none_or(|it| shown(&it, 50) == shown(&replica.whole.row, 50)));
    }

    #[test]
    fn only_the_bytes_of_a_summary_decode(bytes in prop::collection::vec(0..3_u8, 0..40)) {
        let bytes = Bytes::from(bytes);
        prop_assert!(Summary::from_bytes(&bytes).ok().is_none_or(|it| it.to_bytes() == bytes));
    }
}

#[test]
fn replicas_that_lack_each_others_newest_additions_have_a_union() {
    let addition = |number: usize| {
        let (stamp, value) =
            (Hlc::new(Millis(1 + number as u64), 0), [u8::try_from(number).unwrap()]);
        let entry =
            Entry { dot: dot(number), stamp, expires: None, value: Some(value.to_vec().into()) };
        Delta { entry, context: Context::default() }
    };
    let writes = Vec::from_iter((0..5).map(addition));
    let one = Replica::after(&writes, &[(0, None), (1, None), (2, None), (3, Some(1))]).read();
    let other = Replica::after(&writes, &[(0, None), (1, Some(0)), (2, None), (4, None)]).read();
    let joined = Union::of(&[&one, &other]).unwrap();
    assert_eq!(shown(&joined.row, 50), Some(vec![0, 1, 2, 3, 4]));
    let lacking = Vec::from_iter(joined.lacking.iter().map(|it| union(it.entries())));
    assert_eq!(lacking, [[4], [3]]);

    let golden = Replica::after(&writes, &[(0, None), (1, Some(1))]).read().row;
    let hex = hex::encode(golden.summary().unwrap().to_bytes());
    assert_eq!(
        hex,
        concat!(
            "01ab08d3bac9ab49330377af971b61e6ae0e01010100000000000000010100000e010101000000000000000101",
            "000001020100010100021311010000000000000001010000000000010000131101000000000000000101000000",
            "00000100000100000000000000070e01010200000000000000010100000000000000020000000000020001"
        )
    );
}
