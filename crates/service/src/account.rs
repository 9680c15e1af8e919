//! Ties a request to its user on every node that serves it (`docs/adr/0120-request-accounts.md`).

use std::ops::Add;
use std::sync::{Arc, Mutex, PoisonError};

use crate::pool::Holder;

/// Work that a request's outcome does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The keys and elements of a program's commands, and the items that a range delete removed.
    pub keys: usize,
    /// The size of the arguments and replies of a script's commands.
    pub bytes: usize,
    /// The rows that a paged read looked at, including those that it returned.
    pub examined: usize,
}

impl Add for Work {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_add(other.keys),
            bytes: self.bytes.saturating_add(other.bytes),
            examined: self.examined.saturating_add(other.examined),
        }
    }
}

/// The user of one request, and the work that was done for it. Clones share that work. Only
/// clusters with users open accounts.
#[derive(Clone, Debug)]
pub struct Account {
    holder: Holder,
    work: Arc<Mutex<Work>>,
}

impl Account {
    /// An account without any work.
    #[must_use]
    pub fn new(holder: Holder) -> Self {
        Self { holder, work: Arc::default() }
    }

    /// Whose share of the pools the request takes.
    #[must_use]
    pub const fn holder(&self) -> Holder {
        self.holder
    }

    /// Adds work, whether or not the request succeeds.
    pub fn charge(&self, more: Work) {
        let mut work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        *work = *work + more;
    }

    /// The work so far.
    #[must_use]
    pub fn work(&self) -> Work {
        *self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.work, &other.work)
    }
}
