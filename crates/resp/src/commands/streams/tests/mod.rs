//! The real commands and evaluator, in datacenters that receive each other's deltas in any order.

mod cases;
mod copies;
mod incarnations;
mod model;
mod released;
mod world;
