//! The formats of commands, replies and errors. Nothing here does I/O.

pub(crate) mod args;
pub(crate) mod batch;
pub(crate) mod budget;
pub(crate) mod error;
pub(crate) mod frame;
pub(crate) mod glob;
pub(crate) mod program;
pub(crate) mod reply;
