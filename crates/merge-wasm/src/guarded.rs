//! A module that serves readers.

use bytes::Bytes;
use meridian_merge::{Admission, Breaker, MergeFault, MergeFn};
use meridian_types::Millis;
use parking_lot::Mutex;

use crate::MergeModule;

/// A suspended module runs with its fuel limit divided by this.
const SUSPENDED_FUEL_DIVISOR: u64 = 10;

/// A module behind a [`Breaker`]. Siblings that are known to fail are not merged again, and a module that
/// fails on many keys is suspended: for a while, it gets only a fraction of its fuel.
#[derive(Debug)]
pub struct Guarded {
    module: MergeModule,
    breaker: Mutex<Breaker>,
}

impl Guarded {
    /// Guards a module.
    #[must_use]
    pub fn new(module: MergeModule) -> Self {
        Self { module, breaker: Mutex::default() }
    }

    /// The module.
    #[must_use]
    pub fn module(&self) -> &MergeModule {
        &self.module
    }

    /// Merges siblings, unless it is known how that ends. Merges run beside each other: the breaker is held
    /// only before and after.
    ///
    /// # Errors
    /// Those of [`MergeFn::merge`], and [`MergeFault::Suspended`]. The siblings stay as they are.
    pub fn merge(&self, siblings: &[Bytes], now: Millis) -> Result<Bytes, MergeFault> {
        let admission = self.breaker.lock().admit(siblings, now);
        match admission {
            Admission::Run => {}
            Admission::Refuse(MergeFault::Suspended) => return self.merge_suspended(siblings),
            Admission::Refuse(fault) => return Err(fault),
        }
        let merged = self.module.merge(siblings);
        self.breaker.lock().ended(siblings, merged.as_ref().err(), now);
        merged
    }

    /// Keeps a few oversized keys from sending the readers of all other keys to the fallback. A module
    /// cannot observe its fuel, so a result is the same as with the full limit.
    fn merge_suspended(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let fuel = self.module.limits().fuel / SUSPENDED_FUEL_DIVISOR;
        match self.module.merge_within(siblings, fuel) {
            Ok((merged, _)) => Ok(merged),
            Err(MergeFault::OutOfFuel { .. }) => Err(MergeFault::Suspended),
            Err(fault) => Err(fault),
        }
    }
}
