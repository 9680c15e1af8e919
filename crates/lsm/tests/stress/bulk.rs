//! The changes of a lane that bypass the WAL.

use std::collections::BTreeMap;

use meridian_lsm::{Error, Looked, Seqno, Snapshot, WriteBatch};

use crate::data::{INGESTED, KEYS, PLAIN, encode, key, number_of, pause, range};
use crate::lane::Lane;
use crate::oracle::{Change, Doubt};

impl Lane<'_> {
    /// The keys that have a version, each with the seqno of its tombstone if it is deleted.
    fn stored(&self, tree: usize, at: &Snapshot) -> Result<BTreeMap<usize, Option<Seqno>>, Error> {
        let mut changed = self.tree(tree).changed(range(self.number), 0, at);
        let mut keys = BTreeMap::new();
        while let Looked::Changed(key) = changed.look(&mut { usize::MAX })? {
            keys.insert(number_of(&key), changed.deleted_at());
        }
        Ok(keys)
    }

    pub fn ingest(&mut self) -> Result<(), Error> {
        let (db, mut ledger, first) = (&self.round.db, self.ledger(), self.random.below(KEYS));
        let change = |key| Change { tree: INGESTED, key, value: Some(self.random.number()) };
        let changes = Vec::from_iter((first..KEYS).map(change));
        let row = |it: &Change| (key(self.number, it.key), encode(it.value.unwrap()));
        let (rows, before) = (Vec::from_iter(changes.iter().map(row)), db.visible_seqno());
        let ingest = || db.ingest(self.tree(INGESTED), rows);
        self.attempt(&mut ledger, Doubt::AllOrNone(changes), ingest)?;
        ledger.confirm(before);
        ledger.blur(INGESTED, before..=db.visible_seqno());
        self.round.durable(before);
        self.round.coverage.count("Ingest", true);
        Ok(())
    }

    pub fn backfill(&mut self) -> Result<(), Error> {
        let (tree, older) = (self.random.below(PLAIN), self.round.db.snapshot());
        // The writes put both snapshots outside the span in which either answer is right.
        self.write(Some(INGESTED))?;
        self.fill_absent_keys(tree)?;
        self.write(Some(INGESTED))?;
        self.read_back(tree, &older)
    }

    /// Sometimes it writes some of the keys before it installs them.
    fn fill_absent_keys(&mut self, tree: usize) -> Result<(), Error> {
        let db = &self.round.db;
        let since = db.snapshot().uncached();
        let (mut file, stored) = (db.backfill(self.tree(tree), &since), self.stored(tree, &since)?);
        let since = { since }.seqno();
        let (may_hide, mut has_hidden, mut changes) = (self.random.one_in(4), false, Vec::new());
        for number in self.random.below(KEYS)..KEYS {
            match stored.get(&number) {
                Some(&Some(at))
                    if may_hide && !self.round.is_over() && file.hide_tombstones(at)? =>
                {
                    has_hidden = true;
                }
                Some(_) => continue,
                None => {}
            }
            let value = self.random.number();
            file.add(&key(self.number, number), &encode(value))?;
            changes.push(Change { tree, key: number, value: Some(value) });
        }
        let Some(mut file) = file.finish()? else { return Ok(()) };
        // The installation makes the writes up to here durable.
        let mut durable = since;
        if self.random.one_in(2) {
            (0..=self.random.below(4)).try_for_each(|_| self.write(Some(tree)))?;
            durable = db.visible_seqno();
            match self.random.below(3) {
                0 => db.sync()?,
                1 => db.flush()?,
                _ => db.compact(self.tree(tree).name())?,
            }
        }
        pause(&mut self.random, 5_000);
        let (mut ledger, filled) = (self.ledger(), changes.len());
        changes.retain(|it| !ledger.is_written_after(tree, it.key, since));
        let is_overwritten = changes.len() < filled;
        if !self.attempt(&mut ledger, Doubt::AllOrNone(changes), || file.install())? {
            ledger.doubt = None;
            self.round.coverage.count("BackfillRefused", true);
            return Ok(());
        }
        ledger.confirm(durable);
        ledger.blur(tree, since..=db.visible_seqno());
        self.round.durable(durable);
        self.round.coverage.count("Backfill", true);
        self.round.coverage.count("BackfillBeneathWrites", is_overwritten);
        self.round.coverage.count("BackfillOverTombstones", has_hidden);
        Ok(())
    }

    /// Empties the lane's part of a tree, as the store drops a vnode: first files, then keys.
    pub fn drop_files(&mut self) -> Result<(), Error> {
        let (db, tree, mut ledger) = (&self.round.db, self.random.below(PLAIN), self.ledger());
        let before = db.visible_seqno();
        ledger.doubt = Some(Doubt::DroppedFiles(tree));
        let dropped = self.round.insist(|| db.drop_files(self.tree(tree), &range(self.number)))?;
        let mut batch = WriteBatch::new();
        for number in self.stored(tree, &db.snapshot())?.into_keys() {
            batch.delete(self.tree(tree), key(self.number, number));
        }
        let after = self.round.insist(|| db.write_ref(&batch))?.seqno();
        self.round.insist(|| db.sync())?;
        let deletes = (0..KEYS).map(|key| Change { tree, key, value: None });
        ledger.doubt = Some(Doubt::AllOrNone(deletes.collect()));
        ledger.confirm(after);
        ledger.blur(tree, before..=after);
        self.round.durable(after);
        self.round.coverage.count("DropFiles", dropped > 0);
        Ok(())
    }
}
