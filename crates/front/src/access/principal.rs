//! The client on whose behalf a request runs.

use std::net::IpAddr;
use std::sync::Arc;

use meridian_auth::{DEFAULT_USER, Excess, Login, Permission};
use meridian_service::RequestError;
use meridian_service::pool::Holder;
use parking_lot::Mutex;

/// An admitted client, with its roles as they were last seen. Cloning it allocates nothing.
#[derive(Clone, Debug)]
pub struct Principal {
    pub(super) peer: IpAddr,
    pub(super) identity: Identity,
    /// The version of the directory that `identity` reflects.
    pub(super) generation: u64,
    pub(super) validity: Validity,
    pub(super) admission: Option<Arc<Admission>>,
}

/// The rate limits' decision for all requests of one command, from its first request on.
pub(super) type Admission = Mutex<Option<Result<(), Excess>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Validity {
    /// The rights follow the directory.
    Tracked,
    /// See [`Principal::frozen`].
    Frozen,
    /// The credential was revoked or has expired.
    Ended,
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
    pub fn name(&self) -> &str {
        self.login().map_or(DEFAULT_USER, Login::user)
    }

    /// Whose share of the node's pools the client takes.
    pub fn holder(&self) -> Holder {
        Holder::of(self.name())
    }

    pub(super) fn login(&self) -> Option<&Login> {
        match &self.identity {
            Identity::User(login) => Some(login),
            Identity::Anonymous | Identity::Default(_) => None,
        }
    }

    /// Whether roles limit the client.
    pub fn is_restricted(&self) -> bool {
        self.login().is_some()
    }

    /// The same client, unaffected by later revocations. Only for completing or undoing a write
    /// that was authorized, where stopping halfway would lose data.
    #[must_use]
    pub fn frozen(&self) -> Self {
        match self.validity {
            Validity::Tracked => Self { validity: Validity::Frozen, ..self.clone() },
            Validity::Frozen | Validity::Ended => self.clone(),
        }
    }

    /// Lets the rate limits decide again about a blocked command that they have refused.
    pub fn forget_refusal(&self) {
        if let Some(admission) = &self.admission {
            admission.lock().take_if(|decision| decision.is_err());
        }
    }

    /// Whether the roles that were last seen include a permission. To allow an action, use
    /// [`Front::authorize`](crate::Front::authorize).
    pub fn allows(&self, permission: Permission<'_>) -> bool {
        self.validity != Validity::Ended
            && self.login().is_none_or(|login| login.allows(permission))
    }

    pub(crate) fn check(&self, permission: Permission<'_>) -> Result<(), RequestError> {
        if self.allows(permission) {
            return Ok(());
        }
        Err(RequestError::forbidden(match self.validity {
            Validity::Ended => "the login was revoked or has expired".to_owned(),
            _ => format!("user `{}` needs the role {permission}", self.name()),
        }))
    }
}
