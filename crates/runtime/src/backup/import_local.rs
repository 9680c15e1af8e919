//! Writes records on a replica of their keys, with one WAL batch and one message for each vnode.

use bytes::Bytes;
use meridian_command::{Program, Transaction};
use meridian_coordinator::WritePlan;
use meridian_coordinator::message::Refusal;
use meridian_crdt::Delta;
use meridian_crdt::typed::stream::{self, Section};
use meridian_crdt::typed::{Subkey, Timeline, items};
use meridian_service::{Effect, Mistyped, RequestError};
use meridian_store::{Commit, NewValue, StoreError};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Epoch, RowKey, RowName, VnodeId};
use meridian_wire::records::{Record, TIMELINE};

use super::import::{Import, Importer, run_all};
use crate::read::RowError;
use crate::write::{Group, LocalState, Origin};

/// The maximum number of records in one group, which holds its vnode's lock.
const GROUP_RECORDS: usize = 1_024;

/// The maximum size of a group's records, unless it has only one.
const GROUP_BYTES: usize = 512 << 10;

/// The deltas of a group, and the commit that must settle before they are sent.
type Minted = (Vec<(RowKey, Delta)>, Commit);

/// The element of a record that holds a valid timeline.
pub(super) fn timeline_of(record: &Record) -> Option<(Subkey, Timeline)> {
    if !has_timeline(record) {
        return None;
    }
    let subkey = Subkey::from_bytes(&record.subkey.slice(1..)).ok()?;
    // These rows are valid only if their own commands write them.
    if subkey.list_position().is_some_and(|it| items::Position::of(it).is_some()) {
        return None;
    }
    let timeline = Timeline::from_bytes(&record.value).ok()?;
    let in_stream = subkey.list_position().filter(|it| Section::of(it).is_some());
    let mut rows =
        timeline.stages.iter().filter_map(|it| Some((in_stream?.clone(), it.value.clone())));
    (timeline.fits(&subkey) && rows.all(|row| stream::is_valid(&row))).then_some((subkey, timeline))
}

pub(super) fn has_timeline(record: &Record) -> bool {
    record.subkey.first() == Some(&TIMELINE)
}

fn is_consumer_group(timeline: &Record) -> bool {
    let subkey = Subkey::from_bytes(&timeline.subkey.slice(1..));
    subkey.is_ok_and(|it| Section::of_row(&it) == Some(Section::Group))
}

fn groups(mut records: &[Record]) -> impl Iterator<Item = &[Record]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |record: &&Record| {
            bytes += record.key.len() + record.subkey.len() + record.value.len();
            bytes <= GROUP_BYTES
        };
        let length = records.iter().take(GROUP_RECORDS).take_while(fits).count().max(1);
        records.split_off(..length)
    })
}

impl Import<'_> {
    /// Writes records of vnodes that this node is a replica of. Each vnode's are written in order.
    pub(super) async fn write_here(
        &self,
        vnodes: Vec<(VnodeId, Vec<Record>)>,
    ) -> Result<(), RequestError> {
        let writes: Vec<_> = vnodes.into_iter().map(|it| self.write_vnode(it.0, it.1)).collect();
        Ok(run_all(writes).await?.map(drop)?)
    }

    async fn write_vnode(&self, vnode: VnodeId, records: Vec<Record>) -> Result<(), RequestError> {
        let has_siblings = self.table.def.options.policy == ConflictPolicy::Siblings;
        // The increments of an interrupted attempt may exist on only one replica.
        let needs_all = records.iter().filter_map(timeline_of).any(|it| it.1.stages.len() > 1);
        if self.is_repeat && (has_siblings || needs_all) {
            let level = if needs_all { ConsistencyLevel::All } else { self.level };
            Box::pin(self.catch_up(records[0].key.clone(), level)).await?;
        }
        for run in records.chunk_by(|a, b| has_timeline(a) == has_timeline(b)) {
            if !has_timeline(&run[0]) {
                self.write_values(vnode, run, self.is_repeat && has_siblings).await?;
                continue;
            }
            // A stream's consumer groups depend on the header that its entries leave.
            let parts = run.chunk_by(|a, b| is_consumer_group(a) || !is_consumer_group(b));
            for group in Vec::from_iter(parts.flat_map(groups)) {
                Box::pin(self.write_timelines(vnode, group)).await?;
                Box::pin(self.cover_entries(group)).await?;
                self.receipt.replicated(&group[0].key);
            }
        }
        Ok(())
    }

    /// Runs an empty transaction here. Afterwards this replica has what a read of the key's vnode
    /// would find, and the level's replicas have what this one has.
    pub(super) async fn catch_up(
        &self,
        key: Bytes,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let (table, program) = (self.table.def.name.clone(), Program::Keys(Vec::new()));
        let mut transaction = Transaction::new(table, vec![key], program, level);
        transaction.read_only = true;
        self.importer.path.run_program(&self.left(), transaction, Origin::PEER).await.map(drop)
    }

    /// Stores all groups before it waits, so that the next vnode's rows do not come between them.
    /// Rows that arrive in key order give disjoint SSTables, which need no compaction.
    async fn write_values(
        &self,
        vnode: VnodeId,
        records: &[Record],
        skip_stored: bool,
    ) -> Result<(), RequestError> {
        let mut replications = Vec::new();
        let stored = groups(records).try_for_each(|group| {
            self.store_group(vnode, group, skip_stored)
                .map(|(plan, minted)| replications.push(self.replicate_minted(plan, minted)))
        });
        run_all(replications).await??;
        stored?;
        groups(records).for_each(|group| self.receipt.replicated(&group[0].key));
        Ok(())
    }

    fn store_group(
        &self,
        vnode: VnodeId,
        records: &[Record],
        skip_stored: bool,
    ) -> Result<(WritePlan, Minted), RequestError> {
        let (importer, level) = (self.importer, self.level);
        let plan = importer.write_coordinator.plan(&self.left(), &self.table, vnode, level)?;
        let epoch = Some(plan.epochs.of(importer.env.dc()));
        let minted = self.mint_values(records, (epoch, skip_stored));
        let minted = minted.map_err(|error| importer.request_error(&error, level))?;
        self.receipt.note_stored(records);
        Ok((plan, minted))
    }

    async fn replicate_minted(
        &self,
        plan: WritePlan,
        (writes, commit): Minted,
    ) -> Result<(), RequestError> {
        let (group, left) = (Group { writes, write_id: None }, self.left());
        let Some(deltas) = group.deltas() else { return Ok(()) };
        let stored = LocalState::Stored { plan, commit };
        self.importer.write_coordinator.replicate(&left, deltas, stored).acknowledged().await
    }

    fn mint_values(
        &self,
        records: &[Record],
        options: (Option<Epoch>, bool),
    ) -> Result<Minted, RowError> {
        let store = &self.importer.store;
        let value = |Record { key, subkey, expires, value }: &Record| {
            let name = if self.table.is_typed() { RowName::join(key, subkey) } else { key.clone() };
            let row = store.row_key(&self.table.def, name);
            NewValue { row, value: value.clone(), expires: *expires }
        };
        let values = records.iter().map(value).collect();
        Ok(store.mint_group(values, options, self.importer.env.wall())?)
    }
}

impl Importer {
    pub(super) fn request_error(&self, error: &RowError, level: ConsistencyLevel) -> RequestError {
        if matches!(error, RowError::OtherType) {
            return Mistyped::OtherKind.into();
        }
        let why = error.to_string();
        let RowError::Store(error) = error else {
            return RequestError::Storage { why, effect: Effect::NotApplied };
        };
        if let StoreError::Key(refused) = error {
            return RequestError::Key(*refused);
        }
        match self.replica.refusal(error) {
            Refusal::StaleEpoch { .. } => RequestError::OwnersChanged { level, write: false },
            Refusal::Storage(why) => RequestError::Storage { why, effect: Effect::Unknown },
            _ => RequestError::Failed { level, acks: Vec::new(), why, write: false },
        }
    }
}
