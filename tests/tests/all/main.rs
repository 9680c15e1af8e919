//! Black box, and the rules of the house. One program, so that one cluster works while another waits.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod api;
mod backup;
mod caches;
mod chaos_reports;
mod chaos_run;
mod cli;
mod clocks;
mod conditions;
mod config_keys;
mod datacenters;
mod disk_faults;
mod docs;
mod doors;
mod health;
mod hint_backlog;
mod house;
mod internode;
mod l2;
mod lost_nodes;
mod lost_rows;
mod membership;
mod merge_functions;
mod operations;
mod process_kills;
mod redis;
mod release_data;
mod release_surface;
mod running;
mod sdk;
mod serial;
mod serial_conversion;
mod sessions;
mod story;
mod table_settings;
mod tls;
mod tls_migration;
mod transfer;
mod typed;
mod upgrade;
mod users;
mod watch;
