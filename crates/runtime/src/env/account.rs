//! The account of the request that a task serves. The tasks that it starts inherit the account.

use meridian_service::account::{Account, Work};
use meridian_service::pool::Holder;

tokio::task_local! {
    static ACCOUNT: Option<Account>;
}

/// Runs one step of a request. `None` hides the account of a request that is running this step.
pub(crate) fn enter<T>(account: Option<Account>, step: impl FnOnce() -> T) -> T {
    ACCOUNT.sync_scope(account, step)
}

/// Runs a task on an account.
pub(super) fn scope<F: Future>(account: Account, task: F) -> impl Future<Output = F::Output> {
    ACCOUNT.scope(Some(account), task)
}

fn with<T>(read: impl FnOnce(&Account) -> T) -> Option<T> {
    ACCOUNT.try_with(|account| account.as_ref().map(read)).ok().flatten()
}

/// The running request's account.
pub(crate) fn current() -> Option<Account> {
    with(Account::clone)
}

/// The running request's user. It is unknown without users, in the node's own work, and in requests
/// from older nodes.
pub(crate) fn holder() -> Option<Holder> {
    with(Account::holder)
}

/// The work that this node has done for the running request, if any.
pub(crate) fn work() -> Option<Work> {
    with(Account::work).filter(|work| *work != Work::default())
}

/// Counts rows that the running request has looked at.
pub(crate) fn charge_examined(examined: usize) {
    with(|account| account.charge(Work { examined, ..Work::default() }));
}
