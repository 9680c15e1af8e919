//! Why a request or a program did not finish.

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_crdt::typed::{Kind, Refused, Selection};
use meridian_service::{Effect, Mistyped, RequestError};

/// Why a request or a program did not finish.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Stop {
    /// The request is invalid or does not apply to the key. An interpreter may go on.
    Failed(RequestError),
    /// A row is unreadable or a limit was reached. The whole program is aborted.
    Aborted(RequestError),
    /// A large collection must be scanned first. Do that, then evaluate the program again.
    Needs(Box<Preparation>),
}

/// A scan of a collection that is too slow to run inside an evaluation.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Preparation {
    /// The collection.
    pub key: Bytes,
    /// Its data type.
    pub kind: Kind,
    /// The selection to build the member index for; `None` if only the count is needed.
    pub selection: Option<Selection>,
}

impl Stop {
    /// The error that an interpreter or a client gets.
    #[must_use]
    pub fn into_error(self) -> RequestError {
        match self {
            Self::Failed(error) | Self::Aborted(error) => error,
            Self::Needs(_) => {
                RequestError::Overloaded { queue: "collections being indexed", limit: 1 }
            }
        }
    }

    pub(crate) fn invalid(what: &'static str, why: impl Into<String>) -> Self {
        Self::Failed(RequestError::InvalidArgument { what, why: why.into() })
    }
}

impl From<Mistyped> for Stop {
    fn from(mistyped: Mistyped) -> Self {
        Self::Failed(mistyped.into())
    }
}

impl From<DecodeError> for Stop {
    fn from(cause: DecodeError) -> Self {
        let why = format!("cannot decode a stored value: {cause}");
        Self::Aborted(RequestError::Storage { why, effect: Effect::NotApplied })
    }
}

impl From<Refused> for Stop {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotANumber => Mistyped::NotANumber.into(),
            Refused::Overflow => Mistyped::Overflow.into(),
            Refused::Corrupt(cause) => cause.into(),
        }
    }
}
