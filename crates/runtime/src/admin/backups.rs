//! This node's part in backup commands: their reports, and the ranges that it copies for them.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use meridian_service::{CallContext, RequestError};
use meridian_types::Millis;
use meridian_wire::operations::{
    BackupStatus, ReportBackupRequest, ReportBackupResponse, RunBackupTaskRequest,
    RunBackupTaskResponse,
};
use parking_lot::Mutex;

use crate::cluster::ClusterView;
use crate::env::{Env, invalid};

const MAX_REPORTS: usize = 16;
const MAX_TEXT_CHARS: usize = 400;

/// Serves `RunBackupTask`. The program supplies it, so that the runtime needs no S3 client.
#[doc(hidden)]
pub type BackupWorker = Arc<
    dyn Fn(RunBackupTaskRequest) -> BoxFuture<'static, Result<RunBackupTaskResponse, RequestError>>
        + Send
        + Sync,
>;

/// Serves `ReportBackup` and `RunBackupTask`.
pub(crate) struct BackupAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) worker: OnceLock<BackupWorker>,
    /// The latest first.
    pub(crate) reports: Mutex<VecDeque<(Millis, BackupStatus)>>,
}

impl BackupAdmin {
    pub(crate) fn install(&self, worker: &BackupWorker) {
        self.worker.get_or_init(|| Arc::clone(worker));
    }

    pub(crate) async fn run_task(
        self: Arc<Self>,
        _context: CallContext,
        request: RunBackupTaskRequest,
    ) -> Result<RunBackupTaskResponse, RequestError> {
        let Some(worker) = self.worker.get() else {
            let why = format!("set `backup.location` on {}", self.cluster.own_name());
            return Err(invalid("operation", why));
        };
        worker(request).await
    }

    pub(crate) async fn report(
        self: Arc<Self>,
        _context: CallContext,
        request: ReportBackupRequest,
    ) -> Result<ReportBackupResponse, RequestError> {
        let missing = || invalid("status", "it is missing");
        let mut status = request.status.ok_or_else(missing)?;
        for text in
            [&mut status.command, &mut status.location, &mut status.state, &mut status.detail]
        {
            *text = text.chars().take(MAX_TEXT_CHARS).collect();
        }
        let (mut reports, metrics) = (self.reports.lock(), self.env.metrics().health());
        // An age, because the command's clock may differ from this node's.
        if let Some(age) = status.recovery_point_age_ms {
            let seconds = self.env.wall().0.saturating_sub(age) / 1_000;
            metrics.set_recovery_point(&status.command, &status.location, seconds);
        }
        reports.retain(|(_, it)| it.command != status.command || it.location != status.location);
        reports.push_front((self.env.now(), status));
        if reports.len() > MAX_REPORTS
            && let Some((_, oldest)) = reports.pop_back()
        {
            metrics.remove_recovery_point(&oldest.command, &oldest.location);
        }
        Ok(ReportBackupResponse::default())
    }

    pub(super) fn reports(&self) -> Vec<BackupStatus> {
        let aged = |(at, mut status): (Millis, BackupStatus)| {
            status.age_ms = self.env.now().since(at);
            status
        };
        self.reports.lock().iter().cloned().map(aged).collect()
    }
}
