//! Every value that the keys of one lane have had since the database was opened.
//!
//! The lane locks its ledger from before a change until it has recorded it. Readers lock it after
//! their read, so they race with the change, and still find it recorded.

use std::ops::RangeInclusive;

use meridian_lsm::Seqno;

use crate::data::{KEYS, OWN, TREES, Value, live};

/// The seqnos at one of which something happened.
pub type Span = RangeInclusive<Seqno>;

#[derive(Clone, Copy, Debug)]
pub struct Change {
    pub tree: usize,
    pub key: usize,
    pub value: Value,
}

#[derive(Clone, Copy, Debug)]
struct Version {
    seqno: Seqno,
    value: Value,
}

/// A change that has begun. If the power fails first, its outcome is unknown.
#[derive(Debug)]
pub enum Doubt {
    AllOrNone(Vec<Change>),
    /// The lane's keys in this tree may have lost any of their versions.
    DroppedFiles(usize),
    /// The lane's own tree may exist or not.
    OwnTree,
}

#[derive(Clone)]
struct History {
    /// By key, oldest first, and never empty.
    versions: Vec<Vec<Version>>,
    /// Snapshots from these spans may or may not see a change that bypassed the WAL.
    blurred: Vec<Span>,
}

impl History {
    fn new(values: &[Value]) -> Self {
        let versions = values.iter().map(|&value| vec![Version { seqno: 0, value }]).collect();
        Self { versions, blurred: Vec::new() }
    }

    /// The versions that were current at some seqno of the span.
    fn within(&self, key: usize, span: &Span) -> &[Version] {
        let versions = &self.versions[key];
        let until = |seqno: Seqno| versions.partition_point(|it| it.seqno <= seqno);
        &versions[until(*span.start()) - 1..until(*span.end())]
    }
}

pub struct Ledger {
    trees: Vec<History>,
    pub has_own_tree: bool,
    pub doubt: Option<Doubt>,
}

impl Default for Ledger {
    fn default() -> Self {
        Self { trees: vec![History::new(&[None; KEYS]); TREES], has_own_tree: false, doubt: None }
    }
}

impl Ledger {
    pub fn latest(&self, tree: usize, key: usize) -> Value {
        self.trees[tree].versions[key].last().unwrap().value
    }

    pub fn is_written_after(&self, tree: usize, key: usize, seqno: Seqno) -> bool {
        self.trees[tree].versions[key].last().unwrap().seqno > seqno
    }

    /// The changes that were in doubt have been made at `seqno`.
    pub fn confirm(&mut self, seqno: Seqno) {
        let Some(Doubt::AllOrNone(changes)) = self.doubt.take() else { panic!("nothing began") };
        for Change { tree, key, value } in changes {
            self.trees[tree].versions[key].push(Version { seqno, value });
        }
    }

    pub fn blur(&mut self, tree: usize, span: Span) {
        self.trees[tree].blurred.push(span);
    }

    pub fn set_own_tree(&mut self, exists: bool) {
        self.has_own_tree = exists;
        if !exists {
            self.trees[OWN] = History::new(&[None; KEYS]);
        }
    }

    /// Panics unless the key had the value that `read` found at some seqno of the span.
    pub fn check(&self, read: &str, span: &Span, found: Change) {
        let history = &self.trees[found.tree];
        let overlaps = |it: &Span| it.start() <= span.end() && span.start() <= it.end();
        let matches = |it: &Version| live(found.tree, it.value) == live(found.tree, found.value);
        let versions = &history.versions[found.key];
        assert!(
            history.within(found.key, span).iter().any(matches)
                || self.doubt.is_some()
                || history.blurred.iter().any(overlaps),
            "{read} at {span:?} found {found:?}, not {:?}; the last versions are {:?}",
            history.within(found.key, span),
            &versions[versions.len().saturating_sub(6)..],
        );
    }

    /// Checks the values, by tree and key, of a database that has recovered the writes up to
    /// `last`, and starts again from them.
    pub fn recover(&mut self, last: Seqno, has_own_tree: bool, found: &[Vec<Value>]) {
        let doubt = self.doubt.take();
        if matches!(doubt, Some(Doubt::OwnTree)) {
            self.set_own_tree(has_own_tree);
        }
        assert_eq!(has_own_tree, self.has_own_tree, "whether the lane's own tree exists");
        let at_last = |it: &History| {
            Vec::from_iter((0..KEYS).map(|key| it.within(key, &(last..=last))[0].value))
        };
        let mut expected = Vec::from_iter(self.trees.iter().map(at_last));
        let difference = |expected: &[Vec<Value>]| {
            let mut keys = (0..TREES).flat_map(|tree| (0..KEYS).map(move |key| (tree, key)));
            keys.find(|&(tree, key)| {
                live(tree, expected[tree][key]) != live(tree, found[tree][key])
            })
        };
        let without = difference(&expected);
        match &doubt {
            Some(Doubt::AllOrNone(changes)) if without.is_some() => {
                changes.iter().for_each(|it| expected[it.tree][it.key] = it.value);
            }
            Some(Doubt::DroppedFiles(tree)) => expected[*tree].clone_from(&found[*tree]),
            _ => {}
        }
        if let Some((tree, key)) = difference(&expected) {
            let (value, versions) = (found[tree][key], &self.trees[tree].versions[key]);
            panic!(
                "after a recovery up to {last}, key {key} of tree {tree} is {value:?}; its versions \
                 are {versions:?}; in doubt was {doubt:?}, without which {without:?} differs"
            );
        }
        self.trees = found.iter().map(|values| History::new(values)).collect();
    }
}
