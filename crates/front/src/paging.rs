//! Slows a paged read down to its user's rate limit, so that it does not fail halfway.
//!
//! A page after the first waits for the limit. If that takes longer than a client would wait, the
//! page comes back empty with the cursor that it was asked for. Clients accept empty pages anyway.
//! Every protocol takes that step through [`LaterPage::defer`].

use std::time::Duration;

use bytes::Bytes;
use meridian_service::{
    CallContext, KeyOutcome, KeyPart, Outcome, ReadKey, Request, ScanOutcome, SessionOutcome,
};
use meridian_types::TableName;

use crate::Front;
use crate::access::{Principal, permissions};

/// The longest wait of one request. It holds nothing but its connection meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A request for a page after the first.
pub struct LaterPage<'a> {
    /// The caller comes from `RateLimiter::for_command`, and has made no request yet.
    pub caller: &'a Principal,
    /// The table that it reads.
    pub table: &'a TableName,
    /// The cursor, as the client has sent it.
    pub cursor: &'a Bytes,
    /// The tokens of the client's session.
    pub session: Option<&'a [Bytes]>,
}

/// The reply to a [`LaterPage`] that the limits do not admit yet.
pub struct EmptyPage {
    /// The cursor of the next page.
    pub next: Bytes,
    /// The session's next token.
    pub session: Option<Bytes>,
}

impl LaterPage<'_> {
    /// Waits until the limits admit the page, at the expense of the request's timeout. Returns the
    /// reply if they do not, and `None` if the request goes on to be served or refused.
    pub async fn defer(self, front: &Front, context: &mut CallContext) -> Option<EmptyPage> {
        front.limiter().has_users().then_some(())?;
        front.authorize(self.caller, permissions::read(self.table)).ok()?;
        let turn = front.limiter().page_turn(self.caller, MAX_WAIT.min(context.timeout / 2));
        if !turn.wait.is_zero() {
            Box::pin(tokio::time::sleep(turn.wait)).await;
            context.timeout -= turn.wait;
        }
        if turn.is_admitted {
            return None;
        }
        let session = match self.session {
            Some(tokens) => front.service.join_session(tokens).ok()?,
            None => None,
        };
        Some(EmptyPage { next: self.cursor.clone(), session })
    }
}

impl EmptyPage {
    /// The page as one of a collection.
    #[must_use]
    pub fn of_key(&self) -> KeyOutcome {
        KeyOutcome { next: Some(self.next.clone()), ..KeyOutcome::default() }
    }
}

/// As [`LaterPage::defer`], if a request of the service asks for a later page.
pub(crate) async fn defer_request(
    front: &Front,
    caller: &Principal,
    context: &mut CallContext,
    request: &Request,
) -> Option<Outcome> {
    let (request, session) = match request {
        Request::InSession(inside) => (&*inside.request, Some(&inside.tokens[..])),
        plain => (plain, None),
    };
    let (table, cursor) = match request {
        Request::Scan(scan) => (&scan.table, scan.cursor.as_ref()?),
        Request::ReadKey(ReadKey { table, part: KeyPart::Page { after, .. }, .. }) => {
            (table, after.as_ref()?)
        }
        _ => return None,
    };
    let empty = LaterPage { caller, table, cursor, session }.defer(front, context).await?;
    let outcome = match request {
        Request::Scan(_) => Outcome::Page(ScanOutcome { rows: Vec::new(), next: Some(empty.next) }),
        _ => Outcome::Key(empty.of_key()),
    };
    Some(match empty.session {
        Some(token) => Outcome::InSession(SessionOutcome { token, outcome: Box::new(outcome) }),
        None => outcome,
    })
}
