//! The progress of a restore, which is kept in the repository so that any machine can continue it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures::TryStreamExt;
use meridian_types::TableDef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::select::Plan;
use crate::Repository;
use crate::error::Result;
use crate::identity::{Incarnations, identity_of};
use crate::manifest::{new_id, to_json};
use crate::object::Digest;

pub(crate) const CHECKPOINTS: &str = "restores";

const MAX_BYTES: u64 = 16 << 20;

/// The progress of one restore into one cluster.
pub(super) struct Checkpoint {
    file: String,
    state: Mutex<State>,
}

#[derive(Serialize, Deserialize)]
struct State {
    incarnations: Incarnations,
    /// The number of written chunks, by the part's position among all parts of the plan.
    written: BTreeMap<usize, usize>,
}

impl State {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, body) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(body).ok().filter(|_| hash == Digest::of(body.as_bytes()).to_string())
    }
}

/// The start of a checkpoint's file name. It changes when a target table is truncated, and
/// with the recovery point.
fn file_prefix(plan: &Plan<'_>, tables: &[TableDef]) -> String {
    let pairs = plan.tables.iter().zip(tables);
    let lines: Vec<String> = pairs
        .map(|(target, def)| format!("{} {} {}", target.source.name, def.name, identity_of(def)))
        .chain(plan.manifest.followed.then(|| plan.manifest.started_ms.to_string()))
        .collect();
    format!("{CHECKPOINTS}/{}-{}-", plan.manifest.id, Digest::of(lines.join("\n").as_bytes()))
}

impl Checkpoint {
    pub(super) fn new(
        plan: &Plan<'_>,
        tables: &[TableDef],
        incarnations: Incarnations,
    ) -> Result<Self> {
        let file = file_prefix(plan, tables) + &new_id(SystemTime::now())?;
        Ok(Self { file, state: Mutex::new(State { incarnations, written: BTreeMap::new() }) })
    }

    /// The checkpoint of an interrupted restore into these tables of this cluster. A damaged one
    /// is ignored, because it may belong to another cluster.
    pub(super) async fn find(
        repository: &Repository,
        plan: &Plan<'_>,
        tables: &[TableDef],
        incarnations: Incarnations,
    ) -> Result<Option<Self>> {
        let prefix = file_prefix(plan, tables);
        for listed in repository.list(CHECKPOINTS).try_collect::<Vec<_>>().await? {
            let file = String::from(listed.location);
            if file.starts_with(&prefix)
                && let Some(bytes) = repository.read(&file, MAX_BYTES).await?
                && let Some(saved) = State::decode(&bytes)
                && saved.incarnations.is_same_cluster(&incarnations)
            {
                return Ok(Some(Self { file, state: Mutex::new(State { incarnations, ..saved }) }));
            }
        }
        Ok(None)
    }

    pub(super) fn written(&self, part: usize) -> usize {
        self.state.lock().written.get(&part).copied().unwrap_or(0)
    }

    pub(super) fn set_written(&self, part: usize, pages: usize) {
        self.state.lock().written.insert(part, pages);
    }

    pub(super) async fn save(&self, repository: &Repository) -> Result<()> {
        let body = to_json(&*self.state.lock())?;
        let text = format!("{}\n{body}", Digest::of(body.as_bytes()));
        repository.write(&self.file, text.into()).await
    }

    pub(super) async fn delete(&self, repository: &Repository) -> Result<()> {
        repository.delete(&self.file).await
    }
}
