//! Slows a paged read down to its user's rate limit, so that it does not fail halfway.
//!
//! A page after the first waits for the limit. If that takes longer than a client would wait, the
//! page comes back empty with the cursor that it was asked for. Clients accept empty pages anyway.

use std::time::Duration;

use bytes::Bytes;
use meridian_service::{
    CallContext, KeyOutcome, KeyPart, Outcome, ReadKey, Request, ScanOutcome, SessionOutcome,
};

use crate::Front;
use crate::access::{Principal, permissions};

/// The longest wait of one request. It holds nothing but its connection meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(1);

impl Front {
    /// Waits until the limits admit a later page, at the expense of the request's timeout. If this
    /// returns false, reply with an empty page and the same cursor.
    ///
    /// The caller comes from [`Self::meter_as_one`], and has made no request yet.
    pub async fn await_page(&self, caller: &Principal, context: &mut CallContext) -> bool {
        let patience = MAX_WAIT.min(context.timeout / 2);
        let meters = &self.authenticator().meters;
        let turn = meters.page_turn(&self.current(caller), &*self.service, patience);
        if !turn.wait.is_zero() {
            tokio::time::sleep(turn.wait).await;
            context.timeout -= turn.wait;
        }
        turn.is_admitted
    }

    /// As [`Self::await_page`] if the request is for a later page. Returns the empty page.
    pub(crate) async fn defer_page(
        &self,
        caller: &Principal,
        context: &mut CallContext,
        request: &Request,
    ) -> Option<Outcome> {
        let empty = empty_page(request)?;
        self.authorize(caller, permissions::of_request(caller, request)).ok()?;
        (!self.await_page(caller, context).await).then_some(empty)
    }
}

fn empty_page(request: &Request) -> Option<Outcome> {
    match request {
        Request::Scan(scan) => {
            Some(Outcome::Page(ScanOutcome { rows: Vec::new(), next: Some(scan.cursor.clone()?) }))
        }
        Request::ReadKey(ReadKey { part: KeyPart::Page { after, .. }, .. }) => {
            Some(Outcome::Key(KeyOutcome { next: Some(after.clone()?), ..KeyOutcome::default() }))
        }
        Request::InSession(inside) => {
            let outcome = Box::new(empty_page(&inside.request)?);
            let token = unchanged_token(&inside.tokens)?;
            Some(Outcome::InSession(SessionOutcome { token, outcome }))
        }
        _ => None,
    }
}

/// The session token of an empty page. A reply has one token, and only the service can join several.
pub(crate) fn unchanged_token(tokens: &[Bytes]) -> Option<Bytes> {
    if let [only] = tokens { Some(only.clone()) } else { None }
}
