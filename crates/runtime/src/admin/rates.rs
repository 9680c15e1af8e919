//! The limits on this node's background work that an operator sets at run time.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{RateLimit, Store, StoreError};
use meridian_wire::operations::{AdminOperation, GetRatesRequest, RatesResponse, SetRatesRequest};
use parking_lot::Mutex;

use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, invalid, spawner};
use crate::hints::Hints;
use crate::load::Load;

const STREAMING: &str = "streaming_mb";
const CROSS_DC: &str = "cross_dc_mb";
const VERIFICATION: &str = "verification_mb";
const COMPACTION: &str = "compaction_mb";
const HINTS: &str = "hints_mb";

/// One TiB. A larger number was probably meant as bytes.
const MAX_MB: u64 = 1 << 20;

type Rates = BTreeMap<String, u64>;

/// Serves `GetRates` and `SetRates`.
pub(crate) struct RateAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) load: Arc<Load>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) configured_compaction: RateLimit,
    pub(crate) overrides: Mutex<Rates>,
}

impl RateAdmin {
    /// Puts the stored rates into force. Waits for the disk.
    pub(crate) fn restore(&self) -> Result<(), StoreError> {
        let stored = SetRatesRequest::decode_request(self.store.rates_record()?);
        let overrides = &mut *self.overrides.lock();
        match stored.and_then(|it| self.check(&it).map(|()| it.set)) {
            Ok(stored) => *overrides = stored,
            Err(error) => {
                tracing::warn!(%error, "cannot read the stored rates; using the defaults")
            }
        }
        self.apply(overrides)
    }

    pub(crate) async fn get(
        self: Arc<Self>,
        _context: CallContext,
        _request: GetRatesRequest,
    ) -> Result<RatesResponse, RequestError> {
        Ok(RatesResponse {
            node: self.cluster.own_name().into(),
            rates: self.in_force(&self.overrides.lock()),
        })
    }

    pub(crate) async fn set(
        self: Arc<Self>,
        context: CallContext,
        request: SetRatesRequest,
    ) -> Result<RatesResponse, RequestError> {
        self.check(&request)?;
        let changed = self.try_off_thread(move |this| {
            let overrides = &mut *this.overrides.lock();
            let mut next = SetRatesRequest { set: overrides.clone(), reset: Vec::new() };
            next.set.retain(|name, _| !request.reset.contains(name));
            next.set.extend(request.set);
            this.store.record_rates(&next.to_call(None).request)?;
            *overrides = next.set;
            this.apply(overrides)
        });
        changed.await.map_err(|why| RequestError::Storage { why, effect: Effect::Unknown })?;
        self.get(context, GetRatesRequest {}).await
    }

    /// At these rates, 330 GB take half an hour within a datacenter, three hours between two, and six
    /// to verify.
    fn defaults(&self) -> [(&'static str, u64); 5] {
        let compaction = match self.configured_compaction {
            RateLimit::BytesPerSecond(rate) => rate >> 20,
            RateLimit::None | RateLimit::Auto => 0,
        };
        let hints = self.env.options().hints.hint_bytes >> 20;
        [
            (STREAMING, 200),
            (CROSS_DC, 32),
            (VERIFICATION, 16),
            (COMPACTION, compaction),
            (HINTS, hints),
        ]
    }

    fn in_force(&self, overrides: &Rates) -> Rates {
        let mut rates = Rates::from(self.defaults().map(|(name, value)| (name.to_owned(), value)));
        rates.extend(overrides.clone());
        rates
    }

    fn check(&self, SetRatesRequest { set, reset }: &SetRatesRequest) -> Result<(), RequestError> {
        let names = self.defaults().map(|(name, _)| name);
        for name in set.keys().chain(reset) {
            let least = u64::from(name == HINTS);
            let why = if !names.contains(&name.as_str()) {
                format!("unknown name {name:?}; use {}", names.join(", "))
            } else if set.contains_key(name) && reset.contains(name) {
                format!("{name} is both set and reset")
            } else if set.get(name).is_some_and(|value| !(least..=MAX_MB).contains(value)) {
                format!("{name} must be from {least} to {MAX_MB}")
            } else {
                continue;
            };
            return Err(invalid("request", why));
        }
        Ok(())
    }

    fn apply(&self, overrides: &Rates) -> Result<(), StoreError> {
        let (rates, limits) = (self.in_force(overrides), &self.load.rate_limits);
        limits.local.iter().for_each(|limit| limit.set(rates[STREAMING] << 20));
        limits.remote.iter().for_each(|limit| limit.set(rates[CROSS_DC] << 20));
        limits.verification.set(rates[VERIFICATION] << 20);
        self.hints.log().limit_hints(overrides.get(HINTS).map(|mb| mb << 20));
        self.store.limit_compaction(match overrides.get(COMPACTION) {
            None => self.configured_compaction,
            Some(0) => RateLimit::None,
            Some(mb) => RateLimit::BytesPerSecond(mb << 20),
        })
    }
}

spawner!(RateAdmin);
