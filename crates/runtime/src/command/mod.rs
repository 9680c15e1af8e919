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
pub(crate) use model::{Action, Command, IndexQuery, Reply, ValueCommand, ValueReply};
pub(crate) use released::unexpected_reply;
pub(crate) use resolve::{Resolver, RowEdit, confirmed_context};
