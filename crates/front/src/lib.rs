//! What all client protocols share. A listener reaches the service only through [`Front`], which
//! checks the client's current rights and the limits, and measures the request.
#![deny(missing_docs)]
#![allow(clippy::disallowed_methods, reason = "requests and logins are timed")]

pub mod access;
pub mod clock;
pub mod codes;
mod conditional;
mod connection;
mod cost;
mod data;
mod front;
mod join;
mod labels;
pub mod memory;
mod options;
mod paging;
mod password;
mod pubsub;
mod read_room;
mod rounded_times;
pub mod token;
mod trace;
pub mod validate;
mod watch;
mod weight;
mod write_ids;

pub use connection::ConnectionSlot;
pub use cost::Cost;
pub use data::{DataOutcome, DataRequest};
pub use front::{Front, apart, in_session};
pub use join::join;
pub use options::{DoorAddresses, DoorLimits, DoorsOptions, PipelineOrder, RespTransactions};
pub use paging::{EmptyPage, LaterPage};
pub use password::Password;
pub use watch::ClientWatch;
pub use write_ids::Content;
