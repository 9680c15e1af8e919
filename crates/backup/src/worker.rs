//! Runs the tasks of direct backups and restores in a node's process.
//!
//! A task advances only while its command waits for its status, so none outlives a command that
//! was killed or has given the task to another node.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_service::RequestError;
use meridian_types::ConsistencyLevel;
use meridian_wire::operations::{RunBackupTaskRequest, RunBackupTaskResponse};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::Result;
use crate::task::{Order, Status};
use crate::{BackupError, Connection, Job, Key, Repository};

const MAX_TASKS: usize = 12;
const SLICE: Duration = Duration::from_secs(1);
const ABANDONED_AFTER: Duration = Duration::from_secs(15);

type Poll = oneshot::Sender<Status>;

/// The tasks of one node.
pub struct Worker<C> {
    cluster: C,
    open: Box<dyn Fn() -> Result<Repository> + Send + Sync>,
    tasks: Mutex<BTreeMap<String, mpsc::Sender<Poll>>>,
}

impl<C: Connection + Send + Sync + 'static> Worker<C> {
    /// `cluster` is the node itself, and `open` opens its configured location.
    pub fn new(cluster: C, open: impl Fn() -> Result<Repository> + Send + Sync + 'static) -> Self {
        Self { cluster, open: Box::new(open), tasks: Mutex::default() }
    }

    /// Serves `RunBackupTask`.
    ///
    /// # Errors
    /// The task is invalid or no longer runs here, or too many do.
    pub async fn serve(
        self: Arc<Self>,
        request: RunBackupTaskRequest,
    ) -> std::result::Result<RunBackupTaskResponse, RequestError> {
        if !request.task.is_empty() {
            self.start(&request)?;
        }
        let (poll, status) = oneshot::channel();
        // An undelivered poll is dropped, which the receiver reports.
        drop(self.tasks.lock().get(&request.id).map(|polls| polls.try_send(poll)));
        let status =
            status.await.map_err(|_ended| failed("the task no longer runs on the node"))?;
        Ok(RunBackupTaskResponse { status: json!(status).to_string() })
    }

    /// Each task has a thread, which keeps its work away from those of clients' requests.
    fn start(
        self: &Arc<Self>,
        request: &RunBackupTaskRequest,
    ) -> std::result::Result<(), RequestError> {
        let order: Order =
            serde_json::from_str(&request.task).map_err(|why| RequestError::InvalidArgument {
                what: "task",
                why: format!("{why}; use the node's release of the CLI"),
            })?;
        let (mut tasks, (sender, polls), this) =
            (self.tasks.lock(), mpsc::channel(1), Arc::clone(self));
        tasks.retain(|_, polls| !polls.is_closed());
        if tasks.len() >= MAX_TASKS {
            return Err(RequestError::Overloaded { queue: "backup tasks", limit: MAX_TASKS });
        }
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .max_blocking_threads(1)
                .enable_all()
                .build();
            runtime.map(|runtime| runtime.block_on(Box::pin(this.run(order, polls))))
        };
        std::thread::Builder::new().name("backup".to_owned()).spawn(run).map_err(failed)?;
        tasks.insert(request.id.clone(), sender);
        Ok(())
    }

    async fn run(&self, order: Order, mut polls: mpsc::Receiver<Poll>) {
        let (job, written) = (Job::new(1, order.bytes_per_second), Cell::new(None));
        job.skip(order.skipped.clone());
        let mut work = Box::pin(async {
            let repository = self.open_checked(&order).await?;
            order.task.run(&self.cluster, &repository, &job, &|it| written.set(Some(it))).await
        });
        while let Ok(Some(poll)) = timeout(ABANDONED_AFTER, polls.recv()).await {
            job.begin("", u64::MAX);
            let result =
                timeout(SLICE, &mut work).await.ok().map(|it| it.map_err(|why| why.to_string()));
            let (crate::Progress { done, bytes, .. }, has_ended) =
                (job.progress(), result.is_some());
            let status = Status {
                done,
                bytes,
                notes: job.take_notes(),
                skipped: job.skipped(),
                written: written.take(),
                result,
            };
            if has_ended {
                polls.close();
            }
            if poll.send(status).is_err() || has_ended {
                return;
            }
        }
    }

    async fn open_checked(&self, order: &Order) -> Result<Repository> {
        // The command has just reached the location.
        let repository = (self.open)()?.known_to_exist();
        Err(BackupError::Refused(if repository.size_of(&order.manifest).await?.is_none() {
            format!(
                "`backup.location` is {}, which is not the command's location",
                repository.location()
            )
        } else if repository.key().map(Key::id) != order.key {
            "`backup.key_file` and --key-file must hold the same key".to_owned()
        } else {
            return Ok(repository);
        }))
    }
}

fn failed(why: impl ToString) -> RequestError {
    RequestError::Failed {
        level: ConsistencyLevel::One,
        acks: Vec::new(),
        why: why.to_string(),
        write: true,
    }
}
