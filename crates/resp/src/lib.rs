//! The Redis protocol, RESP2 and RESP3, in three layers. Each imports only those before it.
//!
//! - `codec` splits input into commands and encodes replies.
//! - `commands` has one file per family, with each command's arguments, evaluation and reply.
//! - `connection` orders a client's commands: pipelines, `MULTI`, blocking and subscriptions.
#![deny(missing_docs)]
#![allow(clippy::disallowed_methods, reason = "commands and connections are timed")]

mod codec;
mod commands;
mod connection;

pub use commands::shared::clients::Backlog;
#[doc(hidden)]
pub use connection::fuzzing::fuzz;
pub use connection::server::{Port, Registration, Server, TOO_MANY_CLIENTS};
