//! What a caller learns when a call failed.

use meridian_service::{Effect, RequestError};
use meridian_types::TableNameError;

/// Why a call failed. [`Self::effect`] tells whether data may have changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// A node answered with an error.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// No endpoint was reachable. The request was not sent and is safe to retry.
    #[error("cannot connect to any node: {why}; the request was not sent")]
    NotReached {
        /// The connection error of each endpoint.
        why: String,
    },
    /// The request was sent, but no response arrived. Retry a write only with the same write id.
    #[error("{endpoint} did not answer: {why}{}", consequence(*.effect))]
    NoAnswer {
        /// The endpoint that received the request.
        endpoint: String,
        /// The transport error.
        why: String,
        /// Whether something may have been written.
        effect: Effect,
    },
    /// The call was rejected before it ran, for example because of a wrong password, a listener
    /// limit, or an endpoint that is not a Meridian node. Retrying will not help.
    #[error("{endpoint} refused the call: {why}")]
    Refused {
        /// The endpoint that received the request.
        endpoint: String,
        /// The server's message.
        why: String,
    },
    /// The response could not be decoded. The node may be faulty or run a newer version.
    #[error("{endpoint}: {what}{}", consequence(*.effect))]
    Malformed {
        /// The endpoint that received the request.
        endpoint: String,
        /// What is wrong with it.
        what: String,
        /// Whether something may have been written.
        effect: Effect,
    },
    /// The endpoint list is empty, or an endpoint is not `host:port`. No request was sent.
    #[error("invalid endpoint `{endpoint}`: {why}; use host:port")]
    Endpoint {
        /// The invalid endpoint.
        endpoint: String,
        /// What is wrong with it.
        why: String,
    },
    /// The table name is invalid. No request was sent.
    #[error(transparent)]
    TableName(#[from] TableNameError),
}

fn consequence(effect: Effect) -> &'static str {
    match effect {
        Effect::NotApplied => "",
        Effect::Unknown => "; the write may have been applied",
    }
}

impl ClientError {
    /// What the call did to the data.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Request(error) => error.effect(),
            Self::NoAnswer { effect, .. } | Self::Malformed { effect, .. } => *effect,
            Self::NotReached { .. }
            | Self::Refused { .. }
            | Self::Endpoint { .. }
            | Self::TableName(_) => Effect::NotApplied,
        }
    }

    /// The error that the node returned, if any.
    #[must_use]
    pub fn as_request_error(&self) -> Option<&RequestError> {
        match self {
            Self::Request(error) => Some(error),
            _ => None,
        }
    }
}
