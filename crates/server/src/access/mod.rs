//! Authentication and authorization for all protocols.
//!
//! The [`Authenticator`] turns credentials into a [`Principal`]. Every way from a listener to the
//! service is a method of `Front` that takes a principal and checks it against [`permissions`].

mod audit;
mod authenticator;
pub(crate) mod http;
pub(crate) mod permissions;
mod principal;

pub(crate) use audit::Audit;
pub(crate) use authenticator::{Authenticator, LoginError};
pub(crate) use principal::Principal;

#[cfg(test)]
pub(crate) mod tests;
