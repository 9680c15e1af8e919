//! Authentication of HTTP requests.

pub(crate) mod http;

pub(crate) use meridian_front::access::{Audit, LoginError, Principal, permissions};

#[cfg(test)]
pub(crate) mod tests;
