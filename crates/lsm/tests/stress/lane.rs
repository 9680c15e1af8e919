//! A thread that writes its own keys in all trees, and reads those of every lane.

use bytes::Bytes;
use meridian_lsm::{Error, Snapshot, Tree, WriteBatch};
use parking_lot::MutexGuard;

use crate::data::{
    EXPIRING, GROUP_KEYS, KEYS, LANES, OVERWRITTEN, OWN, TREES, Value, combine, config, decode,
    encode, key, members, name, number_of, pause, range,
};
use crate::oracle::{Change, Doubt, Ledger};
use crate::random::Random;
use crate::round::Round;

pub struct Lane<'a> {
    pub round: &'a Round<'a>,
    pub number: usize,
    pub random: Random,
    pub own_tree: Option<Tree>,
    pub snapshots: Vec<Snapshot>,
}

/// The values of all keys of a lane, from a scan that must ascend.
pub fn collect(
    rows: impl Iterator<Item = Result<(Bytes, Bytes), Error>>,
) -> Result<Vec<Value>, Error> {
    let (mut values, mut last) = (vec![None; KEYS], None);
    for row in rows {
        let (key, value) = row?;
        assert!(last.replace(key.clone()) < Some(key.clone()), "{key:?} is out of order");
        values[number_of(&key)] = Some(decode(&value));
    }
    Ok(values)
}

impl<'a> Lane<'a> {
    pub fn step(&mut self) -> Result<(), Error> {
        if self.random.one_in(self.round.rest_one_in) {
            pause(&mut self.random, 5_000);
        }
        match self.random.below(1_000) {
            0..450 => self.write(None),
            450..980 => self.read(),
            980..985 => {
                self.snapshots.truncate(self.random.below(3));
                let taken = self.random.one_in(2).then(|| self.round.db.snapshot());
                self.snapshots.splice(..0, taken);
                Ok(())
            }
            985..990 => self.create_or_drop_tree(),
            _ if !self.random.one_in(self.round.upkeep_one_in) => Ok(()),
            990..996 => self.backfill(),
            996..999 => self.drop_files(),
            _ => self.ingest(),
        }
    }

    pub fn ledger(&self) -> MutexGuard<'a, Ledger> {
        self.round.ledgers[self.number].lock()
    }

    pub fn tree(&self, tree: usize) -> &Tree {
        self.round.trees.get(tree).or(self.own_tree.as_ref()).unwrap()
    }

    /// Runs a change. It stays in doubt unless the engine refuses it, or the caller confirms it.
    pub fn attempt<T>(
        &self,
        ledger: &mut Ledger,
        doubt: Doubt,
        change: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        ledger.doubt = Some(doubt);
        change().inspect_err(|cause| drop(ledger.doubt.take_if(|_| self.round.is_refusal(cause))))
    }

    fn any_tree(&mut self) -> usize {
        let trees = if self.own_tree.is_some() { TREES } else { OWN };
        if self.random.one_in(2) { self.round.hot_tree } else { self.random.below(trees) }
    }

    /// The first key gets long chains of operands.
    fn any_key(&mut self) -> usize {
        if self.random.one_in(4) { 0 } else { self.random.below(KEYS) }
    }

    /// Writes a batch to a few trees, or a small one to the given tree.
    pub fn write(&mut self, only: Option<usize>) -> Result<(), Error> {
        let (mut ledger, mut batch, mut changes) = (self.ledger(), WriteBatch::new(), Vec::new());
        let trees = [(); 3].map(|()| only.unwrap_or_else(|| self.any_tree()));
        let most = if only.is_none() && self.random.one_in(20) { 300 } else { 10 };
        for _ in 0..=self.random.below(most) {
            let (tree, number) = (self.random.pick(&trees), self.any_key());
            let (key, word) = (key(self.number, number), self.random.number());
            let value = match self.random.below(if number == 0 { 200 } else { 8 }) {
                0 => {
                    batch.delete(self.tree(tree), key);
                    None
                }
                4.. if tree != EXPIRING => {
                    batch.merge(self.tree(tree), key, word.to_le_bytes());
                    let earlier =
                        changes.iter().rfind(|it: &&Change| (it.tree, it.key) == (tree, number));
                    combine(
                        earlier.map_or_else(|| ledger.latest(tree, number), |it| it.value),
                        word,
                    )
                }
                _ => {
                    let word =
                        if self.random.one_in(self.round.large_one_in) { word >> 8 } else { word };
                    batch.put(self.tree(tree), key, encode(word));
                    Some(word)
                }
            };
            changes.push(Change { tree, key: number, value });
        }
        let db = &self.round.db;
        let commit = self.attempt(&mut ledger, Doubt::AllOrNone(changes), || db.write(batch))?;
        ledger.confirm(commit.seqno());
        drop(ledger);
        self.round.coverage.count("Write", true);
        match self.random.below(40) {
            0 => db.wait(&commit).map(|()| self.round.settled(commit.seqno()))?,
            1 => db.expedite(),
            _ => {}
        }
        Ok(())
    }

    fn read(&mut self) -> Result<(), Error> {
        let (db, tree, number) = (&self.round.db, self.any_tree(), self.any_key());
        // Buffered overwrites keep no versions, so nothing may write them during a read.
        let is_private = matches!(tree, OVERWRITTEN | OWN);
        let lane = if is_private { self.number } else { self.random.below(LANES) };
        let old = self.snapshots.get(self.random.below(6)).filter(|_| tree != OVERWRITTEN);
        self.round.coverage.count("OldSnapshot", old.is_some());
        let (at, way) = (old.cloned().unwrap_or_else(|| db.snapshot()), self.random.below(40));
        let (handle, mut span) = (self.tree(tree), at.seqno()..=at.seqno());
        let decoded = |value: Option<Bytes>| value.as_deref().map(decode);
        let (read, first, values) = match way {
            0 => ("scan", 0, collect(handle.scan(range(lane), &at))?),
            1 => {
                let rows = Vec::from_iter(handle.scan_rev(range(lane), &at));
                ("scan_rev", 0, collect(rows.into_iter().rev())?)
            }
            2..5 => {
                let keys = Vec::from_iter((number..KEYS).take(8).map(|it| key(lane, it)));
                (
                    "get_many",
                    number,
                    handle.get_many(&keys, &at)?.into_iter().map(decoded).collect(),
                )
            }
            5..10 => {
                let head = number - number % GROUP_KEYS;
                let values = collect(handle.scan_cached(members(lane, head), &at))?;
                ("scan_cached", head + 1, values[head + 1..head + GROUP_KEYS].to_vec())
            }
            10..25 => ("get", number, vec![decoded(handle.get(&key(lane, number), &at)?)]),
            _ => {
                drop(at);
                let before = db.visible_seqno();
                let value = handle.get_latest(&key(lane, number))?;
                span = before..=db.visible_seqno();
                ("get_latest", number, vec![decoded(value)])
            }
        };
        let ledger = self.round.ledgers[lane].lock();
        (first..)
            .zip(values)
            .for_each(|(key, value)| ledger.check(read, &span, Change { tree, key, value }));
        self.round.coverage.count("Read", true);
        Ok(())
    }

    /// Reads all its keys in a tree, each at an older snapshot and then as of now.
    pub fn read_back(&self, tree: usize, older: &Snapshot) -> Result<(), Error> {
        let (now, ledger) = (self.round.db.snapshot(), self.ledger());
        for (number, at) in (0..KEYS).flat_map(|number| [(number, older), (number, &now)]) {
            let value = self.tree(tree).get(&key(self.number, number), at)?.as_deref().map(decode);
            ledger.check(
                "read_back",
                &(at.seqno()..=at.seqno()),
                Change { tree, key: number, value },
            );
        }
        Ok(())
    }

    fn create_or_drop_tree(&mut self) -> Result<(), Error> {
        let (db, mut ledger, name) = (&self.round.db, self.ledger(), name(self.number, OWN));
        let config = config(self.number, OWN, &mut self.random);
        let outcome = self.attempt(&mut ledger, Doubt::OwnTree, || match self.own_tree {
            Some(_) => db.drop_tree(&name).map(|()| self.round.coverage.count("DropTree", true)),
            None => db.create_tree(config).map(drop),
        });
        if outcome.is_ok() {
            ledger.doubt = None;
            assert_ne!(db.tree(&name).is_some(), self.own_tree.is_some());
        }
        if ledger.doubt.is_none() {
            // A creation that was refused may have taken effect, but a drop may not.
            assert!(outcome.is_ok() || self.own_tree.is_none() || db.tree(&name).is_some());
            self.own_tree = db.tree(&name);
            ledger.set_own_tree(self.own_tree.is_some());
        }
        outcome
    }
}
