//! The directory or S3 prefix that holds backups.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryFutureExt, TryStreamExt};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::error::Result;
use crate::object::{Digest, OBJECTS};
use crate::s3::open_s3;
use crate::{BackupError, Key};

/// How long the S3 client repeats a failing request. A lock must outlast it.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// How long the first connection is retried. A wrong endpoint is likelier then than an outage.
const CONNECT_FOR: Duration = Duration::from_secs(3);

/// The directory or S3 prefix that holds backups.
#[derive(Clone, Debug)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    /// An S3 client that gives up after [`CONNECT_FOR`].
    probe: Option<Arc<dyn ObjectStore>>,
    connected: OnceCell<()>,
    location: String,
    directory: Option<std::path::PathBuf>,
    key: Option<Key>,
    /// If set, new objects stay here instead of being stored.
    pub(crate) scratch: Option<Arc<Mutex<BTreeMap<Digest, Bytes>>>>,
}

impl Repository {
    /// Opens a directory or `s3://BUCKET/PREFIX`. S3 is configured by the `AWS_*` environment
    /// variables; `s3_endpoint` names a server other than Amazon's.
    ///
    /// # Errors
    /// The location is invalid, or the directory does not exist.
    pub fn open(location: &str, s3_endpoint: Option<&str>) -> Result<Self> {
        let failed = |why: String| storage_error("open", location.to_owned(), why);
        let (store, probe) = match location.split_once("://") {
            Some(("s3", rest)) => {
                let open = |retry_for| open_s3(rest, s3_endpoint, retry_for).map_err(failed);
                (open(RETRY_FOR)?, Some(open(CONNECT_FOR)?))
            }
            Some(_) => return Err(failed("use a directory or s3://BUCKET/PREFIX".to_owned())),
            None => (open_directory(location).map_err(failed)?, None),
        };
        let directory = probe.is_none().then(|| location.into());
        let location = location.trim_end_matches('/').to_owned();
        Ok(Self {
            store,
            probe,
            connected: OnceCell::new(),
            location,
            directory,
            key: None,
            scratch: None,
        })
    }

    /// As [`Self::open`], but creates a missing directory. Only its owner can read the data.
    ///
    /// # Errors
    /// The location is invalid, or the directory cannot be created.
    pub fn open_or_create(location: &str, s3_endpoint: Option<&str>) -> Result<Self> {
        if !location.is_empty() && !location.contains("://") {
            let objects = std::path::Path::new(location).join(OBJECTS);
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(objects);
            created.map_err(|why| storage_error("open", location.to_owned(), why))?;
        }
        Self::open(location, s3_endpoint)
    }

    /// Sets the key that encrypts every backup in the location.
    #[must_use]
    pub fn with_key(self, key: Option<Key>) -> Self {
        Self { key, ..self }
    }

    /// Treats a failure of the first connection as an outage too.
    pub(crate) fn known_to_exist(self) -> Self {
        Self { probe: None, ..self }
    }

    pub(crate) const fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    /// `None` on S3.
    pub(crate) fn directory(&self) -> Option<&std::path::Path> {
        self.directory.as_deref()
    }

    /// The name of a file in messages.
    pub(crate) fn describe(&self, file: &str) -> String {
        format!("{}/{file}", self.location)
    }

    pub(crate) fn damaged(&self, file: &str, why: impl Display) -> BackupError {
        BackupError::Damaged { file: self.describe(file), why: why.to_string() }
    }

    /// The storage, once its server has accepted a connection. Any answer proves that.
    async fn store(&self) -> Result<&dyn ObjectStore> {
        let connect = || async {
            let Some(probe) = &self.probe else { return Ok(()) };
            match probe.head(&Path::from(OBJECTS)).await {
                Err(why) if is_unreachable(&why) => {
                    Err(storage_error("open", self.location.clone(), why))
                }
                _ => Ok(()),
            }
        };
        Box::pin(self.connected.get_or_try_init(connect)).await?;
        Ok(&*self.store)
    }

    /// Writes a file atomically and durably.
    pub(crate) async fn write(&self, file: &str, content: Bytes) -> Result<()> {
        let written = self.store().await?.put(&Path::from(file), content.into()).await;
        written.map(drop).map_err(|why| storage_error("write", self.describe(file), why))
    }

    /// Reads a file of at most `max_bytes`; `None` if it does not exist.
    pub(crate) async fn read(&self, file: &str, max_bytes: u64) -> Result<Option<Bytes>> {
        let failed = |why| storage_error("read", self.describe(file), why);
        match self.store().await?.get(&Path::from(file)).await {
            Ok(found) if found.meta.size > max_bytes => {
                Err(self.damaged(file, format_args!("is larger than {max_bytes} bytes")))
            }
            Ok(found) => found.bytes().await.map(Some).map_err(failed),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(why) => Err(failed(why)),
        }
    }

    /// The size of a file; `None` if it does not exist.
    pub(crate) async fn size_of(&self, file: &str) -> Result<Option<u64>> {
        match self.store().await?.head(&Path::from(file)).await {
            Ok(meta) => Ok(Some(meta.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(why) => Err(storage_error("read", self.describe(file), why)),
        }
    }

    /// Deletes a file if it exists.
    pub(crate) async fn delete(&self, file: &str) -> Result<()> {
        match self.store().await?.delete(&Path::from(file)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(why) => Err(storage_error("delete", self.describe(file), why)),
        }
    }

    /// The files below a folder, in any order.
    pub(crate) fn list(&self, folder: &str) -> impl Stream<Item = Result<ObjectMeta>> {
        let failed = move |why| storage_error("list", self.describe(folder), why);
        let files =
            self.store().map_ok(move |store| store.list(Some(&Path::from(folder))).map_err(failed));
        files.try_flatten_stream()
    }
}

fn is_unreachable(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<HttpError>() {
        Some(error) => matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Timeout),
        None => error.source().is_some_and(is_unreachable),
    }
}

pub(crate) fn storage_error(action: &'static str, file: String, why: impl Display) -> BackupError {
    BackupError::Storage { action, file, why: why.to_string() }
}

pub(crate) type Opened = std::result::Result<Arc<dyn ObjectStore>, String>;

fn open_directory(path: &str) -> Opened {
    if !std::fs::metadata(path).map_err(|why| why.to_string())?.is_dir() {
        return Err("not a directory".to_owned());
    }
    let directory = LocalFileSystem::new_with_prefix(path).map_err(|why| why.to_string())?;
    Ok(Arc::new(directory.with_fsync(true)))
}
