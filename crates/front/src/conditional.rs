//! Writes that depend on the versions of a key's values.

use bytes::Bytes;
use meridian_service::{CallContext, Outcome, Precondition, Put, Request, RequestError};

use crate::access::Principal;
use crate::front::{Front, in_session};

impl Front {
    /// Runs a put, or a delete if it has no value, provided that the precondition holds.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn put_if(
        &self,
        caller: Principal,
        context: CallContext,
        session: Option<Vec<Bytes>>,
        mut put: Put,
        precondition: Precondition,
    ) -> Result<Outcome, RequestError> {
        if put.condition.is_some() {
            let why = "cannot be combined with a condition on versions".to_owned();
            return Err(RequestError::InvalidArgument { what: "condition", why });
        }
        put.condition = precondition.as_condition();
        let request = match put.condition.is_some() || precondition == Precondition::default() {
            true => Request::Put(put),
            false => Request::PutIf(put, Box::new(precondition)),
        };
        self.call_to_the_end(caller, context, in_session(session, request)).await
    }
}
