//! Locks that keep a prune apart from every other command that uses the objects.
//!
//! A command writes its lock and then lists the others, so of two that start together at least one
//! sees the other. A holder gives up long before the others consider its lock expired.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::Mutex;

use crate::error::Result;
use crate::manifest::new_id;
use crate::{BackupError, Job, Repository};

pub(crate) const LOCKS: &str = "locks";
const RENEW_EVERY: Duration = Duration::from_secs(20);
pub(crate) const VALID_FOR: Duration = Duration::from_secs(150);
/// Measured by the storage's clock. The margin covers a request that is still being retried.
const EXPIRES_AFTER_MINUTES: i64 = 5;

/// The command that holds a lock. Only a prune excludes others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    Backup,
    Restore,
    Prune,
}

impl Holder {
    const fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Prune => "prune",
        }
    }
}

/// A held lock.
pub(crate) struct Lease<'a> {
    repository: &'a Repository,
    job: &'a Job,
    file: String,
    /// By the wall clock, which also counts the time during which the machine was suspended.
    renewed: Mutex<SystemTime>,
}

impl<'a> Lease<'a> {
    pub(crate) async fn acquire(
        repository: &'a Repository,
        holder: Holder,
        job: &'a Job,
    ) -> Result<Self> {
        let now = SystemTime::now();
        let file = format!("{LOCKS}/{}.{}", new_id(now)?, holder.name());
        let lease = Self { repository, job, file, renewed: Mutex::new(now) };
        job.begin("preparing", 0);
        lease.write().await?;
        match lease.check_others(holder).await {
            Ok(()) => Ok(lease),
            Err(error) => {
                lease.release().await;
                Err(error)
            }
        }
    }

    /// The file is empty, so that a prune can take its lock on a full disk.
    async fn write(&self) -> Result<()> {
        self.repository.write(&self.file, Bytes::new()).await
    }

    async fn check_others(&self, holder: Holder) -> Result<()> {
        let locks: Vec<_> = self.repository.list(LOCKS).try_collect().await?;
        let Some(own) = locks.iter().find(|lock| lock.location.as_ref() == self.file) else {
            let why = "was written but is not listed; the storage must list new files at once";
            return Err(self.repository.damaged(&self.file, why));
        };
        for lock in locks.iter().filter(|lock| lock.location != own.location) {
            let (file, other) = (lock.location.as_ref(), lock.location.extension());
            if (own.last_modified - lock.last_modified).num_minutes() >= EXPIRES_AFTER_MINUTES {
                if holder == Holder::Prune {
                    self.repository.delete(file).await?;
                }
            } else if holder == Holder::Prune || other == Some(Holder::Prune.name()) {
                return Err(BackupError::Refused(format!(
                    "a {} is running and holds {}; retry when it has ended (the lock of a killed \
                     command expires after {EXPIRES_AFTER_MINUTES} minutes)",
                    other.unwrap_or("command"),
                    self.repository.describe(file),
                )));
            }
        }
        Ok(())
    }

    /// Fails if other commands may soon consider the lock expired.
    pub(crate) fn check(&self) -> Result<()> {
        if self.renewed.lock().elapsed().unwrap_or_default() < VALID_FOR {
            return Ok(());
        }
        let file = self.repository.describe(&self.file);
        Err(BackupError::Refused(format!("the lock {file} could not be renewed in time")))
    }

    /// Runs `work` while renewing the lock, and then releases it.
    pub(crate) async fn hold<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::select! {
            result = work => result,
            lost = self.renew() => Err(lost),
        };
        self.release().await;
        result
    }

    async fn renew(&self) -> BackupError {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            let now = SystemTime::now();
            let written = self.write().await;
            // A late renewal does not count, because a prune may have run in between.
            if let Err(lost) = self.check() {
                return lost;
            }
            match written {
                Ok(()) => *self.renewed.lock() = now,
                Err(error) => self.job.note(format!("{error}; retrying to renew the lock")),
            }
        }
    }

    async fn release(&self) {
        if let Err(error) = self.repository.delete(&self.file).await {
            self.job.note(format!("{error}; the lock expires in {EXPIRES_AFTER_MINUTES} minutes"));
        }
    }
}
