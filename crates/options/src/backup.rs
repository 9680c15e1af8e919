//! The `[backup]` section.

use std::path::PathBuf;

use crate::validate::Validation;
use crate::{OptionsError, raw};

/// The only backup location that commands can make this node access.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// A directory or `s3://BUCKET/PREFIX`.
    pub location: Option<String>,
    /// The URL of an S3 server other than Amazon's.
    pub s3_endpoint: Option<String>,
    /// The key of an encrypted location.
    pub key_file: Option<PathBuf>,
}

impl Validation<'_> {
    pub(crate) fn backup(&self, raw: &raw::Backup) -> Result<BackupOptions, OptionsError> {
        let text = |key, given: &Option<String>| {
            given.clone().map(|it| self.text(key, Some(it))).transpose()
        };
        let location = text("backup.location", &raw.location)?.map(|it| match it.contains("://") {
            true => it,
            false => self.relative("backup.location", &it).display().to_string(),
        });
        let key_file =
            text("backup.key_file", &raw.key_file)?.map(|it| self.relative("backup.key_file", &it));
        Ok(BackupOptions {
            location,
            s3_endpoint: text("backup.s3_endpoint", &raw.s3_endpoint)?,
            key_file,
        })
    }
}
