//! The form that reads and writes have inside a node.
//!
//! The types of `meridian-service` are released, so they cannot gain variants or fields. A node
//! converts them once, when a call arrives, to the types of this crate. These are not a supported API.
//! The planner, the orderings and the evaluation then match on variants, and never look into bytes.
//!
//! - [`ValueCommand`] reads or writes the value of one key, in a table of any policy.
//! - [`Transaction`] runs a [`Program`] on the keys of one vnode, on one replica.
//! - [`KeyCommand`], [`items`] and [`steps`] hold the arguments of the programs on keys, on items and
//!   of mixed batches.
//!
//! This crate encodes nothing. `meridian-wire` gives these types the bytes that earlier releases
//! understand, and converts the messages of the client API.

#![deny(missing_docs)]

pub mod items;
mod key;
mod lifetime;
pub mod steps;
mod transaction;
mod value;

pub use key::KeyCommand;
pub use lifetime::Lifetime;
use meridian_service::{Effect, RequestError};
pub use transaction::{Program, Transaction};
pub use value::{Action, ValueCommand, ValueReply};

/// The error for a reply of another kind than its command.
#[must_use]
pub fn unexpected_reply() -> RequestError {
    let why = "the replica sent an unexpected reply".to_owned();
    RequestError::Storage { why, effect: Effect::Unknown }
}

fn invalid(what: &'static str, why: impl Into<String>) -> RequestError {
    RequestError::InvalidArgument { what, why: why.into() }
}
