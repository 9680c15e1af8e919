//! What every protocol's requests become inside a node, and their replies.
//!
//! Owns the key that seals contexts and session tokens.
//!
//! Calls `env`, `cluster` and `replica`.

mod many;
mod model;
mod released;
mod resolve;

pub(crate) use many::{KEYS_AT_ONCE, MAX_ANSWER_BYTES, MAX_ATOMIC_BYTES, read_in_order, run_steps};
pub(crate) use meridian_command::{Action, ValueCommand, ValueReply, unexpected_reply};
pub(crate) use model::{Command, IndexQuery, Reply};
pub(crate) use released::accept;
pub(crate) use resolve::{Resolver, RowEdit, confirmed_context, guard_of};
