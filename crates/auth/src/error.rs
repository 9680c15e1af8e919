//! Why the directory refuses a change or an encoding.

use crate::Role;

/// A refused change. The directory is as it was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UserError {
    /// The user name is not allowed.
    #[error(
        "a user name has 1 to 64 letters, digits or `_-.@`, and is not `default` or `anonymous`"
    )]
    Name,
    /// The role cannot be parsed.
    #[error(
        "invalid role; use `monitor`, or `read`, `write` or `admin` followed by `:KEYSPACE`, \
         `:KEYSPACE.TABLE` or `:*`"
    )]
    Role,
    /// The password is not allowed.
    #[error("a password has 8 to 1024 bytes and does not have the form of a token")]
    Password,
    /// The token label is not allowed.
    #[error("a label has at most 128 bytes and no control characters")]
    Label,
    /// The user already exists.
    #[error("`{0}` already exists")]
    Exists(String),
    /// The user does not exist.
    #[error("`{0}` does not exist")]
    NoUser(String),
    /// The user does not have the role to revoke.
    #[error("`{0}` does not have the role {1}")]
    NotGranted(String, Role),
    /// The token does not exist.
    #[error("no token has this id")]
    NoToken,
    /// An export of another cluster cannot be told from users and tokens that have ended.
    #[error(
        "the export is from another cluster, and has users, roles or tokens that are older than \
         this cluster's record of revocations; import it into a new cluster"
    )]
    ExportTooOld,
    /// The encoded directory is damaged, or comes from a later version.
    #[error("cannot read the user directory: {0}")]
    Encoding(String),
}
