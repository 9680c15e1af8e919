//! Links between nodes in one process, on real sockets.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod fragments;
mod handshake;
mod identity;
mod links;
mod outages;
mod profiles;
mod resolution;
mod support;
mod tls;
