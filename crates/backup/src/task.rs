//! The work on one part of a table, which runs in the command's process or on a node.

use std::collections::BTreeMap;
use std::time::Instant;

use meridian_wire::operations::{ExportRowsRequest, RunBackupTaskRequest};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::connection::local_nodes;
use crate::error::Result;
use crate::job::{LONGEST_PAUSE, RETRY_FOR, retry};
use crate::manifest::Part;
use crate::restore::{RestorePart, Written, random_id};
use crate::verify::{Depth, check_part};
use crate::{BackupError, CallError, Connection, Job, Key, Repository};

/// The most tasks of one command on a node.
const PER_NODE: usize = 2;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Task {
    /// With the part of the previous backup.
    Save(ExportRowsRequest, Option<Part>),
    Verify(Part),
    Restore(RestorePart),
}

impl Task {
    pub(crate) async fn run(
        &self,
        cluster: &impl Connection,
        repository: &Repository,
        job: &Job,
        on_written: &dyn Fn(Written),
    ) -> Result<Value> {
        Ok(match self {
            Self::Save(range, earlier) => json!(
                Box::pin(crate::save::save_part(cluster, repository, job, range, earlier.as_ref()))
                    .await?
            ),
            Self::Verify(part) => json!(check_part(repository, part, Depth::Files, job).await?),
            Self::Restore(part) => {
                json!(Box::pin(part.run(cluster, repository, job, on_written)).await?)
            }
        })
    }
}

/// A task as a node gets it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    /// The CLI of 0.1.3 uses the alias for a part with amendments.
    #[serde(alias = "task_of_format_3")]
    pub(crate) task: Task,
    /// A file and the id of the key, by which the node checks that it has the command's location.
    pub(crate) manifest: String,
    pub(crate) key: Option<String>,
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) skipped: Vec<String>,
}

/// What a task has done on a node since its last status.
#[derive(Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) done: u64,
    pub(crate) bytes: u64,
    pub(crate) notes: Vec<String>,
    pub(crate) skipped: Vec<String>,
    pub(crate) written: Option<Written>,
    pub(crate) result: Option<std::result::Result<Value, String>>,
}

/// Runs the tasks of one command.
pub(crate) struct Runner<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    job: &'a Job,
    manifest: String,
    /// The number of tasks on each usable node; `None` if they run in this process.
    nodes: Option<Mutex<BTreeMap<String, usize>>>,
    pub(crate) concurrency: usize,
}

impl<'a, C: Connection> Runner<'a, C> {
    /// A direct runner uses the live nodes of the contacted datacenter, which must find `manifest`.
    pub(crate) async fn new(
        (cluster, repository, job): (&'a C, &'a Repository, &'a Job),
        manifest: String,
        is_direct: bool,
    ) -> Result<Self> {
        let (mut nodes, mut concurrency) = (None, job.concurrency());
        if is_direct {
            let near = idle_nodes(cluster).await?;
            concurrency = concurrency.clamp(near.len(), PER_NODE * near.len()).max(1);
            nodes = Some(Mutex::new(near));
        }
        Ok(Self { cluster, repository, job, manifest, nodes, concurrency })
    }

    pub(crate) async fn run<T: DeserializeOwned>(
        &self,
        task: Task,
        on_written: &dyn Fn(Written),
    ) -> Result<T> {
        let result = match &self.nodes {
            None => task.run(self.cluster, self.repository, self.job, on_written).await?,
            Some(nodes) => Box::pin(self.run_on_any(nodes, task, on_written)).await?,
        };
        Ok(serde_json::from_value(result).map_err(|_invalid| CallError::unexpected())?)
    }

    async fn run_on_any(
        &self,
        nodes: &Mutex<BTreeMap<String, usize>>,
        mut task: Task,
        on_written: &dyn Fn(Written),
    ) -> Result<Value> {
        let mut failing_since = None;
        loop {
            let idlest = nodes.lock().iter_mut().min_by_key(|it| *it.1).map(|(node, tasks)| {
                *tasks += 1;
                node.clone()
            });
            let Some(node) = idlest else {
                // Every node has failed once, but may only have been busy or restarting.
                tokio::time::sleep(LONGEST_PAUSE).await;
                for (node, tasks) in idle_nodes(self.cluster).await? {
                    nodes.lock().entry(node).or_insert(tasks);
                }
                continue;
            };
            let result = self.run_on(&node, &mut task, on_written).await;
            nodes.lock().entry(node.clone()).and_modify(|tasks| *tasks = tasks.saturating_sub(1));
            match result {
                Err(BackupError::Cluster(error)) if error.is_retryable => {
                    if let Task::Restore(part) = &mut task
                        && !part.repeat()
                    {
                        return Err(error.into());
                    }
                    if nodes.lock().remove(&node).is_some() {
                        self.job.note(format!("reassigning the ranges of {node}: {error}"));
                    }
                    let since = failing_since.get_or_insert_with(Instant::now);
                    if nodes.lock().is_empty() && since.elapsed() >= RETRY_FOR {
                        return Err(error.into());
                    }
                }
                result => return result,
            }
        }
    }

    async fn run_on(
        &self,
        node: &str,
        task: &mut Task,
        on_written: &dyn Fn(Written),
    ) -> Result<Value> {
        let order = Order {
            task: task.clone(),
            manifest: self.manifest.clone(),
            key: self.repository.key().map(Key::id),
            bytes_per_second: self.job.rate().map(|rate| rate / self.concurrency as u64),
            skipped: self.job.skipped(),
        };
        let mut request = RunBackupTaskRequest { id: random_id()?, task: json!(order).to_string() };
        loop {
            let response = self.cluster.admin_on(node, &request).await?;
            let status: Status = serde_json::from_str(&response.status)
                .map_err(|_invalid| CallError::unexpected())?;
            request.task.clear();
            self.job.advance(status.done, status.bytes);
            self.job.skip(status.skipped);
            status.notes.into_iter().for_each(|note| self.job.note_once(note));
            if let (Some(written), Task::Restore(part)) = (status.written, &mut *task) {
                part.written = written;
                on_written(written);
            }
            if let Some(result) = status.result {
                let failed =
                    |why| CallError { message: format!("on {node}: {why}"), is_retryable: false };
                return Ok(result.map_err(failed)?);
            }
        }
    }
}

/// The live nodes of the contacted datacenter, without tasks.
async fn idle_nodes(cluster: &impl Connection) -> Result<BTreeMap<String, usize>> {
    let live = retry(|| local_nodes(cluster)).await?.into_iter().filter(|node| node.alive);
    let live = BTreeMap::from_iter(live.map(|node| (node.name, 0)));
    if live.is_empty() { Err(CallError::unexpected().into()) } else { Ok(live) }
}
