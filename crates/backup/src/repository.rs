//! The directory or S3 prefix that holds backups.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryFutureExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, Error, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::error::Result;
use crate::object::{Digest, OBJECTS};
use crate::{BackupError, Key};

/// How long the S3 client repeats a failing request. A lock must outlast it.
const RETRY_FOR: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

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

type Opened = std::result::Result<Arc<dyn ObjectStore>, String>;

fn open_directory(path: &str) -> Opened {
    if !std::fs::metadata(path).map_err(|why| why.to_string())?.is_dir() {
        return Err("not a directory".to_owned());
    }
    let directory = LocalFileSystem::new_with_prefix(path).map_err(|why| why.to_string())?;
    Ok(Arc::new(directory.with_fsync(true)))
}

/// Prepares the process for HTTP clients: reqwest is built without a TLS provider.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, as in the rest of Meridian")]
pub fn install_tls_provider() {
    // This fails only if the program has installed another one.
    drop(rustls::crypto::ring::default_provider().install_default());
}

fn open_s3(bucket_and_prefix: &str, endpoint: Option<&str>, retry_for: Duration) -> Opened {
    let (bucket, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err("invalid bucket name; use s3://BUCKET/PREFIX".to_owned());
    }
    let prefix = Path::parse(prefix).map_err(|why| why.to_string())?;
    install_tls_provider();
    // The client stops at whichever limit it reaches first, so the count must outlast the time.
    let backoff = BackoffConfig { max_backoff: LONGEST_PAUSE, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 1_000, retry_timeout: retry_for };
    // Files are deleted one by one anyway, and not every server offers `DeleteObjects`.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = endpoint {
        let url = reqwest::Url::parse(endpoint).ok();
        let Some(url) = url.filter(|url| ["http", "https"].contains(&url.scheme())) else {
            return Err(format!("the S3 endpoint `{endpoint}` is not an http or https URL"));
        };
        // Without keys the client would send the machine's AWS role credentials to this server.
        if builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none() {
            return Err("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
        }
        builder = builder
            .with_config(AmazonS3ConfigKey::S3Endpoint, url.as_str())
            .with_allow_http(url.scheme() == "http");
    }
    Ok(Arc::new(PrefixStore::new(builder.build().map_err(|why| why.to_string())?, prefix)))
}
