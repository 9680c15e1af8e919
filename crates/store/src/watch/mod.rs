//! Tells watchers which keys changed since a vnode clock (ADR 0056).

pub(crate) mod changes;
mod elements;
pub(crate) mod expiring;
pub(crate) mod history;
pub(crate) mod retention;
mod rows;
pub(crate) mod traces;
pub(crate) mod trim_schedule;
mod trims;
