//! Backup and restore, to directories and S3.
