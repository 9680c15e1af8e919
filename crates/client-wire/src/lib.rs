//! The gRPC messages of the client API, shared by the SDK and the server.
//!
//! [`v1`] is generated, [`client`] converts it to and from the types of `meridian-service`, and
//! [`operations`] lists the admin operations. Conversions keep no state and do no I/O.
//!
//! Every application that uses the SDK compiles this crate, so internode messages belong in
//! `meridian-wire`.
#![deny(missing_docs)]

mod causes;
pub mod client;
pub mod operations;
mod sort_key;

pub use causes::{causes, why};
#[doc(hidden)]
pub use prost::Message;
pub use sort_key::{SortKey, SortKeyPart};

/// Generated from the files that `proto/client-files.txt` lists.
pub mod v1 {
    #![allow(
        missing_docs,
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        clippy::pedantic,
        clippy::allow_attributes_without_reason,
        clippy::use_self,
        reason = "generated code"
    )]

    tonic::include_proto!("meridian.v1");
}
