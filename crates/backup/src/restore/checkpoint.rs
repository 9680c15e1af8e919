//! The progress of a restore, which is kept in the repository so that any machine can continue it.

use std::collections::BTreeMap;

use meridian_types::TableDef;
use parking_lot::Mutex;

use super::select::Plan;
use crate::Repository;
use crate::connection::identity_of;
use crate::error::Result;
use crate::manifest::to_json;
use crate::object::Digest;

pub(crate) const CHECKPOINTS: &str = "restores";

const MAX_BYTES: u64 = 16 << 20;

/// The number of chunks that have been written of each part.
pub(super) struct Checkpoint {
    file: String,
    /// By the part's position among all parts of the plan.
    written: Mutex<BTreeMap<usize, usize>>,
}

impl Checkpoint {
    /// The file's name depends on the identity of the target tables. After one of them is truncated
    /// or the cluster is rebuilt, the checkpoint is no longer found.
    pub(super) fn new(plan: &Plan<'_>, tables: &[TableDef]) -> Self {
        let pairs = plan.tables.iter().zip(tables);
        let lines: Vec<String> = pairs
            .map(|(target, def)| {
                format!("{} {} {}", target.source.name, def.name, identity_of(def))
            })
            .collect();
        let hash = Digest::of(lines.join("\n").as_bytes());
        Self { file: format!("{CHECKPOINTS}/{}-{hash}", plan.manifest.id), written: <_>::default() }
    }

    /// The checkpoint of an interrupted restore into these tables.
    pub(super) async fn find(
        repository: &Repository,
        plan: &Plan<'_>,
        tables: &[TableDef],
    ) -> Result<Option<Self>> {
        let checkpoint = Self::new(plan, tables);
        let Some(bytes) = repository.read(&checkpoint.file, MAX_BYTES).await? else {
            return Ok(None);
        };
        // Writes can be repeated, so a damaged checkpoint only loses the progress.
        let (hash, body) =
            str::from_utf8(&bytes).unwrap_or("").split_once('\n').unwrap_or_default();
        if hash == Digest::of(body.as_bytes()).to_string() {
            *checkpoint.written.lock() = serde_json::from_str(body).unwrap_or_default();
        }
        Ok(Some(checkpoint))
    }

    pub(super) fn written(&self, part: usize) -> usize {
        self.written.lock().get(&part).copied().unwrap_or(0)
    }

    pub(super) fn advance(&self, part: usize) {
        *self.written.lock().entry(part).or_default() += 1;
    }

    pub(super) async fn save(&self, repository: &Repository) -> Result<()> {
        let body = to_json(&*self.written.lock())?;
        let text = format!("{}\n{body}", Digest::of(body.as_bytes()));
        repository.write(&self.file, text.into()).await
    }

    pub(super) async fn delete(&self, repository: &Repository) -> Result<()> {
        repository.delete(&self.file).await
    }
}
