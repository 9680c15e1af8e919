//! Rights are checked when they are used. A [`Principal`] may be old, because its work was queued,
//! blocked or subscribed, so every check first brings it up to date.

use std::borrow::Cow;

use meridian_auth::Permission;
use meridian_service::RequestError;
use meridian_types::Millis;

use super::Authenticator;
use super::principal::{Principal, Validity};
use crate::Front;

/// The client with its present roles. It may do nothing if its credential has ended.
pub(super) fn current<'a>(
    authenticator: &Authenticator,
    caller: &'a Principal,
    now: impl Fn() -> Millis + Copy,
) -> Cow<'a, Principal> {
    let mut caller = Cow::Borrowed(caller);
    if caller.validity == Validity::Tracked
        && !authenticator.is_current(&caller, now)
        && !authenticator.renew(caller.to_mut(), now)
    {
        caller.to_mut().validity = Validity::Ended;
    }
    caller
}

impl Front {
    /// See [`current`].
    pub(crate) fn current<'a>(&self, caller: &'a Principal) -> Cow<'a, Principal> {
        current(self.authenticator(), caller, || self.now())
    }

    /// Checks that a client has a permission now.
    ///
    /// # Errors
    /// The client lacks the role, or its credential has ended.
    pub fn authorize(
        &self,
        caller: &Principal,
        permission: Permission<'_>,
    ) -> Result<(), RequestError> {
        self.current(caller).check(permission)
    }

    /// Waits until a client has lost a permission, and returns the error that says so.
    pub async fn revoked(&self, caller: &Principal, permission: Permission<'_>) -> RequestError {
        loop {
            let change = self.authenticator().next_change();
            match self.authorize(caller, permission) {
                Ok(()) => change.await,
                Err(denied) => return denied,
            }
        }
    }
}
