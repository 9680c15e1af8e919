//! The contracts of `proto/meridian/v1` as Rust types, and their conversion to the types that the
//! rest of the house works with.
//!
//! [`v1`] is generated; [`client`] converts what clients and nodes say to each other, [`replica`]
//! what nodes say among themselves, and [`command`] the programs of transactions.
//! `link.proto` needs no conversion, as links carry opaque bytes;
//! [`link`] has its one message that is not generated. [`why`] says why a call came to nothing.
//! The client messages are re-exported from `meridian-client-wire`.
//!
//! Knows: field numbers, and what of a message is malformed.
//! Must not know: what a request means, who serves it. A conversion decides nothing, keeps no state
//! and does no I/O.
//!
//! Invariants:
//! - What is encoded here decodes to an equal value.
//! - Arbitrary bytes decode to a typed error or to a value that could have been sent; they never
//!   panic.
#![deny(missing_docs)]

pub mod command;
#[doc(hidden)]
pub mod fuzzing;
pub mod link;
pub mod records;
pub mod replica;

pub use meridian_client_wire::{causes, client, operations, why};

/// Generated from `proto/meridian/v1/*.proto`, where every message is described.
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

    pub use meridian_client_wire::v1::*;

    tonic::include_proto!("meridian.v1");
}

/// The encoded `google.protobuf.FileDescriptorSet` of all contracts, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
