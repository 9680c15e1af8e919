//! The engine through its public interface. One program: what all of them instantiate is compiled once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod common;
mod history;
#[path = "../random/mod.rs"]
mod random;

mod amplification;
mod backfill;
mod basic;
mod blob_cache;
mod blobs;
mod care;
mod care_faults;
mod close;
mod compression;
mod concurrent;
mod crash;
mod damage;
mod driver;
mod drop_files;
mod faults;
mod figures;
mod filter_bits;
mod filters;
mod formats;
mod full_disk;
mod inspect;
mod kill;
mod lost;
mod lost_tables;
mod model;
mod multi_get;
mod nearly_full;
mod parts;
mod prefixes;
mod purge;
mod reclaim;
mod relief;
mod removal;
mod repair;
mod row_cache;
mod salvage;
mod scans;
mod strategies;
mod upgrade;
mod wal_buffer;
