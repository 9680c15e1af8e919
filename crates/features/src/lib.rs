//! Gives third-party crates the same features in every build of the workspace.
//!
//! Cargo unifies features only among the packages that one command selects, so `cargo run` and each
//! `cargo test -p` would compile their own copies. Programs depend on this crate. Libraries have it
//! as a development dependency, so their users do not get it.
//!
//! The default feature adds Tokio's `test-util`. The product turns it off, and a plain `cargo run`
//! gets it only because this crate is a default member of the workspace.
