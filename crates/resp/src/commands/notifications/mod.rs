//! Keyspace notifications (ADR 0094).
//!
//! `routing` runs every write in a transaction. There, `recorder` stores its `names` as a label of
//! each key. A watch reads the labels, and `feed` delivers them.

mod expirations;
pub(crate) mod feed;
mod names;
pub(crate) mod recorder;
pub(crate) mod routing;
