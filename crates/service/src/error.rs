//! Request errors, shared by all client protocols. [`RequestError::effect`] tells whether data may
//! have changed.

use std::fmt;

use meridian_crdt::{SessionTokenError, TokenError};
use meridian_types::{CatalogError, ConsistencyLevel, KeyError, TableName};

use crate::{Mistyped, PartialContext};

/// What a failed request did to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing was written, and nothing will be.
    NotApplied,
    /// The write may have been applied on some replicas and may still reach the others.
    Unknown,
}

impl Effect {
    /// The name used in API responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Unknown => "unknown",
        }
    }
}

/// A datacenter with fewer live replicas than the consistency level requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DcShortfall {
    /// The datacenter, or `*` if the level counts replicas across all datacenters.
    pub datacenter: String,
    /// The number of replicas required.
    pub required: usize,
    /// The number of replicas known to be alive.
    pub alive: usize,
    /// The total number of replicas.
    pub replicas: usize,
}

/// The replica responses from one datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DcTally {
    /// The datacenter.
    pub datacenter: String,
    /// How many replicas answered.
    pub acked: usize,
    /// The number of responses required; 0 if the level only counts across all datacenters.
    pub required: usize,
    /// The total number of replicas.
    pub replicas: usize,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// An argument is invalid.
    #[error("{what}: {why}")]
    InvalidArgument {
        /// The argument's name.
        what: &'static str,
        /// What is wrong with it, and what is allowed.
        why: String,
    },
    /// The key is empty, or the key or value is too large.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The causal context is invalid.
    #[error(transparent)]
    Context(#[from] TokenError),
    /// The session token is invalid.
    #[error(transparent)]
    Session(#[from] SessionTokenError),
    /// No reachable replica has caught up with the session, or with the context of a write.
    #[error(
        "no reachable replica has caught up with the session at {level}; retry later or on \
         another node"
    )]
    SessionBehind {
        /// The requested consistency level.
        level: ConsistencyLevel,
    },
    /// The coordinator's layout is outdated, or it has not joined the cluster yet.
    #[error(
        "{}",
        if *write {
            "the key's replicas changed during the write, which may still be applied; retry with \
             the same write id"
        } else {
            "the coordinator does not have the current layout: either it has not joined the \
             cluster yet (see `meridian doctor`), or the key's replicas have just changed; retry, \
             or use another node"
        }
    )]
    OwnersChanged {
        /// The requested consistency level.
        level: ConsistencyLevel,
        /// Whether the request was a write that may still be applied.
        write: bool,
    },
    /// The table does not exist.
    #[error("table `{0}` does not exist; create it first")]
    UnknownTable(TableName),
    /// The catalog refuses a definition.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The request does not support the consistency level.
    #[error("{level} {why}")]
    Level {
        /// The requested consistency level.
        level: ConsistencyLevel,
        /// The reason.
        why: &'static str,
    },
    /// Too few replicas are available: they are down or, for a read, still rebuilding.
    #[error("{level} cannot be met: {}{}", shortfalls(missing), makers_good(rebuilding))]
    Unavailable {
        /// The requested consistency level.
        level: ConsistencyLevel,
        /// The datacenters that lack replicas; none if the node was removed from the cluster.
        missing: Vec<DcShortfall>,
        /// The names of replicas that are up but still rebuilding.
        rebuilding: Vec<String>,
    },
    /// Too few replicas answered in time.
    #[error("{level} timed out: {}{}", if acks.is_empty() { "the deadline passed before any replica was contacted".to_owned() } else { tallies(acks) }, if *write { "; the write may still be applied" } else { "" })]
    Timeout {
        /// The requested consistency level.
        level: ConsistencyLevel,
        /// The responses per datacenter.
        acks: Vec<DcTally>,
        /// Whether the request was a write that may still be applied.
        write: bool,
    },
    /// Too many replicas returned errors to reach the consistency level.
    #[error("{}{why}{}", failure_prefix(*level, acks), if *write { "; the write may still be applied" } else { "" })]
    Failed {
        /// The requested consistency level.
        level: ConsistencyLevel,
        /// The responses per datacenter.
        acks: Vec<DcTally>,
        /// The first failure.
        why: String,
        /// Whether the request was a write that may still be applied.
        write: bool,
    },
    /// The node is overloaded. Retry later.
    #[error(
        "{} rejected the request (limit: {limit} {}); retry later",
        if queue.ends_with(RATE_LIMIT) { "a rate limit" } else { "the node is overloaded and" },
        limit_unit(queue)
    )]
    Overloaded {
        /// The stable name of the limit that was reached.
        queue: &'static str,
        /// The value of the limit.
        limit: usize,
    },
    /// The response would be too large. In a multi-get, earlier values filled it before this key.
    #[error(
        "the response reached its limit of {limit} bytes; request fewer keys or elements at a time"
    )]
    AnswerFull {
        /// The maximum response size in bytes.
        limit: usize,
    },
    /// Storage failed, for example because of a corrupt file, a full disk or a failed sync.
    #[error("storage error: {why}")]
    Storage {
        /// What happened, with the file's name.
        why: String,
        /// Whether the request may have written something.
        effect: Effect,
    },
    /// The key has siblings, but the protocol can return only one value.
    #[error(
        "the key has {count} concurrent values (siblings); read them with REST, gRPC or \
         `meridian get`, then write the resolved value with the returned context"
    )]
    Siblings {
        /// The number of siblings.
        count: usize,
    },
    /// The merge function failed, and the table is configured to return an error in that case.
    #[error(
        "`{function}` cannot merge the key's siblings: {why}; all siblings are still stored, and \
         `meridian replicas` shows them"
    )]
    NotMerged {
        /// The merge function.
        function: String,
        /// Why it failed.
        why: String,
    },
    /// The operation does not apply to the key's data type or value.
    #[error("{0}")]
    Mistyped(#[from] Mistyped),
    /// The node is shutting down.
    #[error("the node is shutting down and rejected the request; retry on another node")]
    Stopping,
}

/// An error's stable identifiers in each client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode {
    /// `MER-nnnn`, described in `docs/reference/errors.md`.
    pub id: &'static str,
    /// The machine-readable name.
    pub name: &'static str,
    /// HTTP status.
    pub http: u16,
    /// gRPC status code.
    pub grpc: u8,
    /// First word of the RESP error.
    pub resp: &'static str,
}

/// gRPC's numbers, as its specification has them.
mod grpc {
    pub(super) const INVALID_ARGUMENT: u8 = 3;
    pub(super) const DEADLINE_EXCEEDED: u8 = 4;
    pub(super) const NOT_FOUND: u8 = 5;
    pub(super) const ALREADY_EXISTS: u8 = 6;
    pub(super) const PERMISSION_DENIED: u8 = 7;
    pub(super) const RESOURCE_EXHAUSTED: u8 = 8;
    pub(super) const FAILED_PRECONDITION: u8 = 9;
    pub(super) const ABORTED: u8 = 10;
    pub(super) const OUT_OF_RANGE: u8 = 11;
    pub(super) const UNAVAILABLE: u8 = 14;
    pub(super) const DATA_LOSS: u8 = 15;
}

impl ErrorCode {
    /// A code from its id, name, HTTP status, gRPC status and RESP prefix.
    #[must_use]
    pub const fn new(
        id: &'static str,
        name: &'static str,
        http: u16,
        grpc: u8,
        resp: &'static str,
    ) -> Self {
        Self { id, name, http, grpc, resp }
    }

    /// The code of [`RequestError::forbidden`], which only listeners return.
    pub const FORBIDDEN: Self =
        Self::new("MER-0010", "forbidden", 403, grpc::PERMISSION_DENIED, "NOPERM");

    /// The code of [`RequestError::cursor_expired`].
    pub const CURSOR_EXPIRED: Self =
        Self::new("MER-1012", "cursor_expired", 410, grpc::OUT_OF_RANGE, "ERR");

    /// The code of [`RequestError::partial_context`].
    pub const PARTIAL_CONTEXT: Self =
        Self::new("MER-1013", "partial_context", 409, grpc::FAILED_PRECONDITION, "BADCONTEXT");

    /// Every code of the service, in the order of their ids.
    pub const EVERY: [Self; 20] = [
        Self::new("MER-1001", "invalid_argument", 400, grpc::INVALID_ARGUMENT, "ERR"),
        Self::new("MER-1002", "key_or_value_refused", 400, grpc::INVALID_ARGUMENT, "ERR"),
        Self::new("MER-1003", "context_refused", 400, grpc::INVALID_ARGUMENT, "BADCONTEXT"),
        Self::new("MER-1004", "unknown_table", 404, grpc::NOT_FOUND, "NOTABLE"),
        Self::new("MER-1005", "catalog_refused", 409, grpc::ALREADY_EXISTS, "ERR"),
        Self::new("MER-1006", "level_refused", 400, grpc::INVALID_ARGUMENT, "ERR"),
        Self::new("MER-1007", "siblings", 409, grpc::FAILED_PRECONDITION, "SIBLINGS"),
        Self::new("MER-1008", "session_refused", 400, grpc::INVALID_ARGUMENT, "BADSESSION"),
        Self::new("MER-1009", "not_merged", 409, grpc::FAILED_PRECONDITION, "NOTMERGED"),
        Self::new("MER-1010", "wrong_type", 409, grpc::FAILED_PRECONDITION, "WRONGTYPE"),
        Self::new("MER-1011", "not_countable", 409, grpc::FAILED_PRECONDITION, "ERR"),
        Self::new("MER-2001", "unavailable", 503, grpc::UNAVAILABLE, "UNAVAILABLE"),
        Self::new("MER-2002", "timeout", 504, grpc::DEADLINE_EXCEEDED, "TIMEOUT"),
        Self::new("MER-2003", "failed", 502, grpc::ABORTED, "FAILED"),
        Self::new("MER-2004", "overloaded", 429, grpc::RESOURCE_EXHAUSTED, "BUSY"),
        Self::new("MER-2005", "stopping", 503, grpc::UNAVAILABLE, "LOADING"),
        Self::new("MER-2006", "session_behind", 503, grpc::UNAVAILABLE, "BEHIND"),
        Self::new("MER-2007", "answer_full", 413, grpc::OUT_OF_RANGE, "FULL"),
        Self::new("MER-2008", "owners_changed", 503, grpc::UNAVAILABLE, "TRYAGAIN"),
        Self::new("MER-3001", "storage", 500, grpc::DATA_LOSS, "STORAGE"),
    ];
}

/// The end of the message of [`RequestError::merge_timed_out`].
const MERGE_TIMED_OUT: &str =
    " did not finish within the request's timeout; retry, or use a longer timeout";

/// The end of the stable names of a user's rate limits.
const RATE_LIMIT: &str = "per second for this user";

/// The argument name that marks [`RequestError::forbidden`].
const FORBIDDEN: &str = "permission denied";

/// The argument name that marks [`RequestError::cursor_expired`].
const CURSOR_EXPIRED: &str = "cursor expired";

/// The argument name that marks [`RequestError::partial_context`].
const PARTIAL_CONTEXT: &str = "partial context";

impl RequestError {
    /// The refusal of a request that the client may not make. Its code is [`ErrorCode::FORBIDDEN`].
    #[must_use]
    pub fn forbidden(why: String) -> Self {
        Self::InvalidArgument { what: FORBIDDEN, why }
    }

    /// The end of a watch whose changes can no longer all be listed. Its code is
    /// [`ErrorCode::CURSOR_EXPIRED`].
    #[must_use]
    pub fn cursor_expired(cause: &str) -> Self {
        let why = format!("{cause}; start a new watch without a cursor and read the keys again");
        Self::InvalidArgument { what: CURSOR_EXPIRED, why }
    }

    /// Whether this is [`Self::cursor_expired`].
    #[must_use]
    pub fn is_cursor_expired(&self) -> bool {
        self.code() == ErrorCode::CURSOR_EXPIRED
    }

    /// The refusal of a write by a table with `partial_context=refuse`. Its code is
    /// [`ErrorCode::PARTIAL_CONTEXT`].
    #[must_use]
    pub fn partial_context(PartialContext { table, key, .. }: &PartialContext) -> Self {
        let why = format!(
            "the context covers only part of a final fold of `{}` in {table}, so it cannot remove \
             what it saw; nothing was written; read again, and write with the new context",
            key.escape_ascii()
        );
        Self::InvalidArgument { what: PARTIAL_CONTEXT, why }
    }

    /// The end of a request that waited for a merge until its deadline. It has no effect, and the code
    /// of [`Self::Timeout`]. Older nodes that pass it on report [`Self::Failed`].
    #[must_use]
    pub fn merge_timed_out(table: &TableName) -> Self {
        let why = format!("the merge function of `{table}`{MERGE_TIMED_OUT}");
        Self::Failed { level: ConsistencyLevel::One, acks: Vec::new(), why, write: false }
    }

    /// Whether this is [`Self::merge_timed_out`].
    #[must_use]
    pub fn is_merge_timeout(&self) -> bool {
        matches!(self, Self::Failed { why, .. } if why.ends_with(MERGE_TIMED_OUT))
    }

    /// Whether a rate limit refused the request. Unlike other overload, that ends by waiting.
    #[doc(hidden)]
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        matches!(self, Self::Overloaded { queue, .. } if queue.ends_with(RATE_LIMIT))
    }

    /// The error's stable code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        let at = match self {
            Self::InvalidArgument { what: FORBIDDEN, .. } => return ErrorCode::FORBIDDEN,
            Self::InvalidArgument { what: CURSOR_EXPIRED, .. } => return ErrorCode::CURSOR_EXPIRED,
            Self::InvalidArgument { what: PARTIAL_CONTEXT, .. } => {
                return ErrorCode::PARTIAL_CONTEXT;
            }
            Self::InvalidArgument { .. } => 0,
            Self::Key(_) => 1,
            Self::Context(_) => 2,
            Self::UnknownTable(_) => 3,
            Self::Catalog(_) => 4,
            Self::Level { .. } => 5,
            Self::Siblings { .. } => 6,
            Self::Session(_) => 7,
            Self::NotMerged { .. } => 8,
            Self::Mistyped(Mistyped::OtherKind) => 9,
            Self::Mistyped(Mistyped::NotANumber | Mistyped::Overflow) => 10,
            Self::Unavailable { .. } => 11,
            Self::Timeout { .. } => 12,
            Self::Failed { .. } if self.is_merge_timeout() => 12,
            Self::Failed { .. } => 13,
            Self::Overloaded { .. } => 14,
            Self::Stopping => 15,
            Self::SessionBehind { .. } => 16,
            Self::AnswerFull { .. } => 17,
            Self::OwnersChanged { .. } => 18,
            Self::Storage { .. } => 19,
        };
        ErrorCode::EVERY[at]
    }

    /// What the request did to the data.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Timeout { write: true, .. }
            | Self::Failed { write: true, .. }
            | Self::OwnersChanged { write: true, .. } => Effect::Unknown,
            Self::Storage { effect, .. } => *effect,
            _ => Effect::NotApplied,
        }
    }

    /// Whether the same request may succeed later without being changed. A retry of a write
    /// carries the same write id.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Unavailable { .. }
                | Self::Timeout { .. }
                | Self::Failed { .. }
                | Self::Overloaded { .. }
                | Self::SessionBehind { .. }
                | Self::OwnersChanged { .. }
                | Self::AnswerFull { .. }
                | Self::Stopping
        )
    }
}

/// Describes what a limit counts. The names themselves are part of the gRPC error detail, so they
/// cannot be reworded.
fn limit_unit(name: &str) -> &str {
    match name {
        "atomic batches" => "bytes in the batchlog",
        "intents" => "bytes of pending ANY writes",
        "requests handed on" => "forwarded requests",
        "bytes of requests that wait" => "bytes of queued requests",
        "milliseconds that it may wait" => "ms of queueing delay",
        "sets whose members are taken at the same time" => "attempts to index the set for a pop",
        other => other,
    }
}

fn shortfalls(missing: &[DcShortfall]) -> String {
    if missing.is_empty() {
        return "this node was removed from the cluster; connect to a member".to_owned();
    }
    join(missing, |f, dc| {
        let DcShortfall { datacenter, required, alive, replicas } = dc;
        let place = if datacenter == "*" { "the cluster" } else { datacenter };
        write!(f, "{place} needs {required} of {replicas} replicas, {alive} alive")
    })
}

fn makers_good(nodes: &[String]) -> String {
    match nodes {
        [] => String::new(),
        some => format!(
            "; still rebuilding: {} (start the replicas that are down; if they cannot return, run \
             `meridian repair accept-loss` on a rebuilding node)",
            some.join(", ")
        ),
    }
}

fn tallies(acks: &[DcTally]) -> String {
    join(acks, |f, dc| {
        let DcTally { datacenter, acked, required, replicas } = dc;
        write!(f, "{datacenter} {acked} of {replicas} answered")?;
        if *required > 0 { write!(f, " ({required} needed)") } else { Ok(()) }
    })
}

fn join<T>(items: &[T], one: impl Fn(&mut dyn fmt::Write, &T) -> fmt::Result) -> String {
    let mut out = String::new();
    for (n, item) in items.iter().enumerate() {
        if n > 0 {
            out.push_str(", ");
        }
        // Writing to a String does not fail.
        let _ = one(&mut out, item);
    }
    out
}

/// Operations without a consistency level, such as a compaction, fail at ONE with no responses.
/// Their messages name no level.
fn failure_prefix(level: ConsistencyLevel, acks: &[DcTally]) -> String {
    match (level, acks) {
        (ConsistencyLevel::One, []) => String::new(),
        (_, []) => format!("{level} failed: "),
        _ => format!("{level} failed: {}; ", tallies(acks)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_operation_names_no_consistency_level() {
        let message = |level| {
            let why = "the disk is full".to_owned();
            RequestError::Failed { level, acks: Vec::new(), why, write: false }.to_string()
        };
        assert_eq!(message(ConsistencyLevel::One), "the disk is full");
        assert_eq!(message(ConsistencyLevel::Quorum), "QUORUM failed: the disk is full");
    }

    #[test]
    fn an_unavailable_datacenter_is_named_with_its_numbers() {
        let error = RequestError::Unavailable {
            level: ConsistencyLevel::EachQuorum,
            missing: vec![DcShortfall {
                datacenter: "eu".into(),
                required: 2,
                alive: 0,
                replicas: 3,
            }],
            rebuilding: Vec::new(),
        };
        assert_eq!(
            error.to_string(),
            "EACH_QUORUM cannot be met: eu needs 2 of 3 replicas, 0 alive"
        );
        assert_eq!((error.effect(), error.code().id), (Effect::NotApplied, "MER-2001"));
    }

    #[test]
    fn replicas_that_make_good_a_loss_are_named() {
        let missing = DcShortfall { datacenter: "eu".into(), required: 2, alive: 1, replicas: 3 };
        let error = RequestError::Unavailable {
            level: ConsistencyLevel::LocalQuorum,
            missing: vec![missing],
            rebuilding: vec!["eu-1".into(), "eu-3".into()],
        };
        assert_eq!(
            error.to_string(),
            "LOCAL_QUORUM cannot be met: eu needs 2 of 3 replicas, 1 alive; still rebuilding: \
             eu-1, eu-3 (start the replicas that are down; if they cannot return, run \
             `meridian repair accept-loss` on a rebuilding node)"
        );
    }

    #[test]
    fn a_write_that_timed_out_is_unknown_and_says_who_has_it() {
        let acks = vec![
            DcTally { datacenter: "us".into(), acked: 3, required: 2, replicas: 3 },
            DcTally { datacenter: "eu".into(), acked: 0, required: 2, replicas: 3 },
        ];
        let level = ConsistencyLevel::EachQuorum;
        let error = RequestError::Timeout { level, acks, write: true };
        assert_eq!(
            error.to_string(),
            "EACH_QUORUM timed out: us 3 of 3 answered (2 needed), eu 0 of 3 answered (2 \
             needed); the write may still be applied"
        );
        assert_eq!(error.effect(), Effect::Unknown);
    }

    #[test]
    fn errors_that_reads_return_do_not_mention_a_write() {
        let level = ConsistencyLevel::Quorum;
        for error in [
            RequestError::Unavailable { level, missing: Vec::new(), rebuilding: Vec::new() },
            RequestError::Timeout { level, acks: Vec::new(), write: false },
            RequestError::OwnersChanged { level, write: false },
            RequestError::SessionBehind { level },
            RequestError::Overloaded { queue: "requests in flight", limit: 1 },
            RequestError::Mistyped(Mistyped::OtherKind),
            RequestError::Stopping,
        ] {
            assert!(!error.to_string().contains("writ"), "{error}");
        }
    }

    #[test]
    fn codes_are_unique() {
        let mut ids: Vec<_> = ErrorCode::EVERY.iter().map(|c| c.id).collect();
        ids.dedup();
        assert_eq!(ids.len(), ErrorCode::EVERY.len());
        assert!(ids.is_sorted());
    }
}
