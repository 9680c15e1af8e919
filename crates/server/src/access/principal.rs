//! The client on whose behalf a request runs.

use std::net::IpAddr;
use std::sync::Arc;

use meridian_auth::{DEFAULT_USER, Login, Permission};
use meridian_service::RequestError;

/// An admitted client. Cloning it allocates nothing.
#[derive(Clone, Debug)]
pub(crate) struct Principal {
    pub(super) peer: IpAddr,
    pub(super) identity: Identity,
    /// The version of the directory that `identity` reflects.
    pub(super) generation: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Identity {
    /// Any client of a node that has neither a password nor users.
    Anonymous,
    /// A client that knows this version of the single password.
    Default(u64),
    User(Arc<Login>),
}

impl Principal {
    /// The user name. As in Redis, clients without one are `default`.
    pub(crate) fn name(&self) -> &str {
        self.login().map_or(DEFAULT_USER, Login::user)
    }

    pub(super) fn login(&self) -> Option<&Login> {
        match &self.identity {
            Identity::User(login) => Some(login),
            Identity::Anonymous | Identity::Default(_) => None,
        }
    }

    /// Whether roles limit the client.
    pub(crate) fn is_restricted(&self) -> bool {
        self.login().is_some()
    }

    pub(crate) fn allows(&self, permission: Permission<'_>) -> bool {
        self.login().is_none_or(|login| login.allows(permission))
    }

    pub(crate) fn check(&self, permission: Permission<'_>) -> Result<(), RequestError> {
        if self.allows(permission) {
            return Ok(());
        }
        Err(RequestError::forbidden(format!("user `{}` needs the role {permission}", self.name())))
    }
}
