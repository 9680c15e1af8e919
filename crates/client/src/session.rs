//! A session: what one user does, in the order in which it is done, on whichever node it is asked.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_service::{InSession, SessionTokens};
use tokio::sync::Semaphore;

use crate::{Client, ClientError, Table};

/// A session. On any node and at any consistency level, its reads reflect its earlier reads and
/// writes, and its writes are ordered after them.
///
/// The session manages its tokens, and clones share them. A request reflects the requests that
/// completed before it started. Up to [`InSession::MAX_TOKENS`] requests run concurrently; further
/// ones wait.
#[derive(Clone)]
pub struct Session {
    client: Client,
}

impl Session {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Returns a client whose reads, writes and scans are part of the session.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a table handle that is bound to the session.
    ///
    /// # Errors
    /// Fails if the name is malformed.
    pub fn table(&self, name: &str) -> Result<Table, ClientError> {
        self.client.table(name)
    }

    /// Returns the tokens for resuming the session with [`Client::session_from`]. The list is empty
    /// before the first request.
    #[must_use]
    pub fn tokens(&self) -> Vec<Bytes> {
        self.client.session_tokens()
    }
}

/// What a session's clients share.
pub(crate) struct Kept {
    tokens: Mutex<SessionTokens>,
    pub(crate) room: Semaphore,
}

impl Kept {
    pub(crate) fn new(tokens: Vec<Bytes>) -> Arc<Self> {
        let room = Semaphore::new(InSession::MAX_TOKENS);
        Arc::new(Self { tokens: Mutex::new(SessionTokens::new(tokens)), room })
    }

    fn locked(&self) -> MutexGuard<'_, SessionTokens> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tokens(&self) -> Vec<Bytes> {
        self.locked().to_send()
    }

    pub(crate) fn answered(&self, sent: &[Bytes], token: Bytes) {
        self.locked().answered(sent, token);
    }
}
