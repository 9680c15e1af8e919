//! Small algorithms that the database and its storage engine share.
//!
//! This crate has no dependencies and no database concepts, so every other crate may use it.
#![deny(missing_docs)]

pub mod boxed;
pub mod poll_set;
pub mod random;
pub mod varint;
