//! Keeps the directory from growing with the number of past users, roles and tokens (ADR 0119).

use meridian_types::Millis;

use super::{Directory, Users};
use crate::UserError;
use crate::revocable::History;
use crate::seen::{Author, Dot, Seen};

/// How many revocations are kept of tokens, and how many of users and roles.
pub(super) const KEPT_REVOCATIONS: usize = if cfg!(test) { 4 } else { 512 };

/// Tokens end far more often, and must not displace the revocations of users and roles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Token,
    UserOrRole,
}

fn histories(users: &Users) -> impl Iterator<Item = (Kind, &History)> {
    users.values().flat_map(|entry| {
        let roles = entry.value.iter().flat_map(|user| user.roles.values());
        let tokens = entry.value.iter().flat_map(|user| user.tokens.values());
        let others = roles.map(|it| &it.history).chain([&entry.history]);
        others.map(|it| (Kind::UserOrRole, it)).chain(tokens.map(|it| (Kind::Token, &it.history)))
    })
}

/// Edits every history, and removes the entries that it leaves empty.
pub(super) fn edit_histories(users: &mut Users, edit: impl Fn(Kind, &mut History)) {
    users.retain(|_, entry| {
        if let Some(user) = &mut entry.value {
            user.roles.retain(|_, role| {
                edit(Kind::UserOrRole, &mut role.history);
                !role.is_empty()
            });
            user.tokens.retain(|_, token| {
                edit(Kind::Token, &mut token.history);
                !token.is_empty()
            });
        }
        edit(Kind::UserOrRole, &mut entry.history);
        !entry.is_empty()
    });
}

impl Directory {
    /// Whether it has format version 3. All further changes must then use [`Self::edit_as`].
    #[must_use]
    pub fn has_dots(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Whether it has so many permanent revocations that changes should use [`Self::edit_as`].
    #[must_use]
    pub fn needs_dots(&self) -> bool {
        let permanent = histories(&self.users).map(|(_, it)| it.permanent_revocations());
        permanent.sum::<usize>() >= KEPT_REVOCATIONS
    }

    /// Makes changes whose additions leave no record once they have ended, and forgets old
    /// revocations.
    ///
    /// # Errors
    /// Those of `edit`.
    pub fn edit_as(
        &mut self,
        author: &mut Author,
        now: Millis,
        edit: impl FnOnce(&mut Self) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        self.seen.begin(author, now);
        let result = edit(self);
        for kind in [Kind::Token, Kind::UserOrRole] {
            self.forget_revocations(kind);
        }
        let held = self.dots();
        self.seen.end(&held);
        result
    }

    fn forget_revocations(&mut self, kind: Kind) {
        let of_kind = histories(&self.users).filter(|(it, _)| *it == kind);
        let mut dots: Vec<Dot> = of_kind.flat_map(|(_, it)| it.recent.iter().copied()).collect();
        if let Some(surplus) = dots.len().checked_sub(KEPT_REVOCATIONS) {
            let oldest_kept = *dots.select_nth_unstable(surplus).1;
            edit_histories(&mut self.users, |it, history| {
                history.recent.retain(|dot| it != kind || *dot >= oldest_kept);
            });
        }
    }

    /// The dots of all additions and revocations that it holds.
    pub(super) fn dots(&self) -> Vec<Dot> {
        let histories = histories(&self.users);
        histories.flat_map(|(_, it)| it.recent.iter().copied().chain(it.added)).collect()
    }

    /// Merges an export of this or another cluster.
    ///
    /// # Errors
    /// [`UserError::ExportTooOld`]. The directory is unchanged.
    pub fn import(&mut self, mut export: Self) -> Result<(), UserError> {
        let held = export.dots();
        if !export.seen.import_into(&self.seen, &held) {
            return Err(UserError::ExportTooOld);
        }
        self.merge(&export);
        Ok(())
    }

    /// The encoded size of the present users, roles and tokens.
    #[must_use]
    pub fn live_bytes(&self) -> usize {
        let mut users = self.users.clone();
        edit_histories(&mut users, |_, history| *history = History::default());
        Self { users, seen: Seen::default() }.encode().len()
    }
}
