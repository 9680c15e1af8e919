//! `SERIAL` and `LOCAL_SERIAL`: this node's part in the registers of single keys
//! (`docs/internals/paxos.md`), as an acceptor and as a proposer.
//!
//! Any node proposes, whether it is a replica of the key or not. What is decided is in the register
//! alone: rows of the table do not know of it, and ordinary reads do not show it.

mod acceptor;
pub(crate) mod catalog;
mod cell;
mod operation;
mod passing;
mod proposer;
mod seats;
mod succession;

pub(crate) use cell::Cell;
pub(crate) use operation::{Edit, Make};
pub(crate) use proposer::{Answer, Proposers, SerialError, SerialKey};
