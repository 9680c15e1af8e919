//! Counts work against the users' rate limits.

use meridian_service::{RequestError, TransactionOutcome};

use crate::access::Principal;
use crate::{Cost, Front};

impl Front {
    /// Admits a request, and counts what is known of its cost.
    ///
    /// # Errors
    /// The user has reached a limit, or takes too much of a congested node.
    pub fn meter(&self, caller: &Principal, cost: Cost) -> Result<(), RequestError> {
        self.authenticator().meters.admit(&self.current(caller), &*self.service, cost)
    }

    /// Counts work that has been done. `cost` is called only if the node has users.
    pub fn charge(&self, caller: &Principal, cost: impl FnOnce() -> Cost) {
        self.authenticator().meters.charge(caller, cost);
    }

    /// Counts what transactions have cost beyond their `request`.
    pub(crate) fn charge_results(
        &self,
        caller: &Principal,
        request: Cost,
        outcomes: &[TransactionOutcome],
    ) {
        self.charge(caller, || Cost::of_results(outcomes, request, self.reported_cost));
    }

    /// The caller for a command or HTTP request that makes several requests. The limits decide at
    /// the first one for all of them. Returns `None` if the node has no users.
    pub fn meter_as_one(&self, caller: &Principal) -> Option<Principal> {
        self.authenticator().meters.for_command(caller)
    }
}
