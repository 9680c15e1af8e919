//! Writers of the formats that only earlier releases store, so that the models can test their readers.
//!
//! The tests of fixed bytes in `typed/bytes.rs` and `folds` hold each writer to its release's output.
#![allow(clippy::unwrap_used, reason = "what the tests wrote themselves can be read")]

pub(crate) mod cells;
pub(crate) mod folds;

use meridian_crdt::{Actor, Dot};
use meridian_types::varint::{Reader, put_u64};
use meridian_types::{Incarnation, NodeId};

const WHAT: &str = "released format";

fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    put_u64(out, dot.actor.node.0.into());
    out.extend_from_slice(&dot.actor.incarnation.0.to_be_bytes());
    put_u64(out, dot.counter);
}

fn read_dot(reader: &mut Reader<'_>) -> Dot {
    let node = NodeId(reader.u32(WHAT).unwrap());
    let incarnation = Incarnation(reader.fixed_u64(WHAT).unwrap());
    Dot::new(Actor { node, incarnation }, reader.u64(WHAT).unwrap())
}
