//! This node's identity, its incarnation, and the facts that it keeps in the metadata store.

pub(crate) mod identity;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_crdt::Actor;
use meridian_lsm::{Db, WriteBatch};
use meridian_types::Incarnation;

use self::identity::{Life, Record};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::records::{self, ENDED_KEY, IDENTITY_KEY, LIFE_BEFORE_KEY, LIFE_KEY};
use crate::metadata::Metadata;

pub(crate) struct LocalNode {
    db: Db,
    engine: Arc<Engine>,
    metadata: Arc<dyn Metadata>,
    record: Record,
    life: Life,
    ended: Vec<Incarnation>,
    /// Whether the next start takes a new incarnation even after a clean shutdown.
    is_ending: AtomicBool,
}

impl LocalNode {
    pub(crate) fn new(
        (db, engine): (Db, Arc<Engine>),
        metadata: Arc<dyn Metadata>,
        record: Record,
        life: Life,
        ended: Vec<Incarnation>,
    ) -> Self {
        Self { db, engine, metadata, record, life, ended, is_ending: AtomicBool::new(false) }
    }

    pub(crate) const fn actor(&self) -> Actor {
        Actor { node: self.record.node(), incarnation: self.life.incarnation }
    }

    pub(crate) const fn life(&self) -> Life {
        self.life
    }

    pub(crate) const fn splits(&self) -> u8 {
        self.record.splits
    }

    /// Ended incarnations whose writes other replicas may have.
    pub(crate) fn ended(&self) -> &[Incarnation] {
        &self.ended
    }

    pub(crate) const fn metadata(&self) -> &Arc<dyn Metadata> {
        &self.metadata
    }

    /// Stores a fact durably. After an error either value may be there.
    pub(crate) fn save(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.engine.check_open()?;
        self.metadata.put(key, value)?;
        Ok(self.metadata.flush()?)
    }

    /// Records this start in the engine and the metadata store, before the first dot. `last` is the
    /// start that the metadata store names, and `batch` what must be stored with it.
    pub(crate) fn record_start(
        &self,
        last: Option<Life>,
        mut batch: WriteBatch,
    ) -> Result<(), StoreError> {
        batch.put(self.engine.records(), IDENTITY_KEY, self.record.to_bytes());
        batch.put(self.engine.records(), LIFE_KEY, records::number_to_bytes(self.life.life));
        match last {
            Some(last) => {
                batch.put(
                    self.engine.records(),
                    LIFE_BEFORE_KEY,
                    records::number_to_bytes(last.life),
                );
            }
            None => batch.delete(self.engine.records(), LIFE_BEFORE_KEY),
        }
        if !self.ended.is_empty() {
            batch.put(self.engine.records(), ENDED_KEY, records::lives_to_bytes(&self.ended));
        }
        self.db.write(batch)?;
        self.db.sync()?;
        identity::save_record(&*self.metadata, &self.record)?;
        self.life.save(&*self.metadata)
    }

    /// The identity with the highest recorded number of splits.
    pub(crate) fn recorded_split(&self) -> Result<Record, StoreError> {
        let recorded = identity::load_record(&*self.metadata)?;
        let mut record = self.record.clone();
        record.splits = record.splits.max(recorded.map_or(0, |recorded| recorded.splits));
        Ok(record)
    }

    pub(crate) fn record_split(&self, splits: u8) -> Result<(), StoreError> {
        let mut record = self.recorded_split()?;
        record.splits = record.splits.max(splits);
        identity::save_record(&*self.metadata, &record)?;
        Ok(self.metadata.flush()?)
    }

    /// Records a clean shutdown. The next start would not know `reserved` dots, and so must take a
    /// new incarnation.
    pub(crate) fn record_shutdown(&self, reserved: bool) -> Result<(), StoreError> {
        Life { closed: !self.is_ending(), reserved, ..self.life }.save(&*self.metadata)
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::SeqCst)
    }

    pub(crate) fn end_incarnation(&self) {
        self.is_ending.store(true, Ordering::SeqCst);
    }

    /// Ends an incarnation that the cluster has already retired. Other replicas would take its new
    /// dots for known ones.
    pub(crate) fn end_retired_incarnation(&self, closed: Incarnation) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(self.engine.records(), ENDED_KEY, records::lives_to_bytes(&[closed]));
        self.db.write(batch)?;
        self.engine.sync()?;
        self.end_incarnation();
        let why =
            "the cluster has retired this node's incarnation; restart the node to start a new one";
        self.engine.request_restart(why.to_owned());
        Ok(())
    }
}
