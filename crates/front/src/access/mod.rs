//! Authentication and authorization for all protocols.
//!
//! The [`Authenticator`] turns credentials into a [`Principal`]. Every way from a listener to the
//! service is a method of `Front` that takes a principal and checks it against [`permissions`].

mod audit;
mod authenticator;
pub mod permissions;
mod principal;
mod rate_limiter;
mod rights;

pub use audit::Audit;
pub use authenticator::{Authenticator, LoginError};
pub use principal::Principal;
pub use rate_limiter::RateLimiter;
