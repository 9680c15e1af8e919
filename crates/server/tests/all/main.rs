//! The three doors, asked over sockets. One program: the doors are generic over the service behind them, and
//! compiled once for each.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test: what is not as expected ends it, and the doors measure real time"
)]

mod access;
mod calls;
mod channels;
mod cluster;
mod common;
mod conformance;
mod doors;
mod grpc_options;
mod long_pipelines;
mod operations;
mod redis;
mod silent;
