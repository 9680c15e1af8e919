//! Users, roles, credentials and the limits on login attempts.
//!
//! The [`Directory`] of users is a lattice that every node stores whole. The runtime replicates it,
//! and the listeners check logins and [`Permission`]s against it. Time and randomness are arguments.
#![deny(missing_docs)]

mod directory;
mod error;
mod limiter;
mod revocable;
mod role;
mod secret;
mod seen;
mod usage;

pub use directory::{DEFAULT_USER, Directory, Login, TokenInfo, UserInfo};
pub use error::UserError;
pub use limiter::{Attempt, LoginLimiter, Verdict};
pub use role::{Level, Permission, Resource, Role};
pub use secret::{PasswordHash, Token};
pub use seen::Author;
pub use usage::{Excess, RateLimits, Usage};
