//! Reads and writes of rows.

pub(crate) mod apply;
mod bulk_reader;
pub(crate) mod join_batch;
pub(crate) mod load;
pub(crate) mod read;
pub(crate) mod repair;
pub(crate) mod reserve_dots;
pub(crate) mod write;
