//! Redis commands against real processes: a comparison with `redis-server`, and races between
//! clients. This is a separate program so that other clusters do not slow down the races.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod across;
mod blocking;
mod boundaries;
mod bounded;
mod client;
mod concurrent_imports;
mod databases;
mod datacenter;
mod differential;
mod effects;
mod import;
mod limits;
mod lists;
mod many_keys;
mod notifications;
mod races;
mod rate_limiter;
mod rights;
mod scripts;
mod sorted_ranges;
mod streams;
mod trimming;
mod watching;
mod workload;
