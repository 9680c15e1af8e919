//! Validates requests and resolves their tables, expiries and causal contexts.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, ContextToken, Row, TokenKey, TokenScope};
use meridian_service::{Expiry, GetOutcome, PutItem, ReadValue, RequestError};
use meridian_store::{LocalWrite, WriteContext};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, TableName};

use super::serial::scope_of;
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;

/// A write whose leading replica is this node, resolved down to what is stored.
pub(super) struct ResolvedWrite {
    pub(super) key: Bytes,
    pub(super) write: LocalWrite,
}

/// Checks requests against the limits, and seals and opens causal contexts.
pub(crate) struct Resolver {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    token_key: TokenKey,
}

impl Resolver {
    pub(crate) fn new(env: Arc<Env>, cluster: Arc<ClusterView>) -> Self {
        Self { token_key: TokenKey::derive(&env.options().secret), env, cluster }
    }

    pub(crate) fn token_key(&self) -> &TokenKey {
        &self.token_key
    }

    pub(super) fn check_count(&self, keys: usize) -> Result<(), RequestError> {
        let limit = self.env.options().limits.batch_keys;
        if keys <= limit {
            return Ok(());
        }
        let why = format!("{keys} keys exceed the limit of {limit} per request");
        Err(RequestError::InvalidArgument { what: "keys", why })
    }

    /// The live values of a row now. Equal siblings appear once, with the latest of their deadlines.
    pub(crate) fn visible_values(&self, row: &Row) -> Vec<ReadValue> {
        let (row, now) = (row.renewed(), self.env.wall());
        let value = |entry: &meridian_crdt::Entry| {
            let mut expires = entry.expires;
            if expires.is_some() {
                for equal in row.live(now).filter(|other| other.value == entry.value) {
                    expires = later_deadline(expires, equal.expires);
                }
            }
            Some(ReadValue { value: entry.value.clone()?, stamp: entry.stamp, expires })
        };
        row.visible(now).filter_map(value).collect()
    }

    pub(super) fn seal(&self, table: &TableRef, key: &[u8], context: &Context) -> Bytes {
        let scope = TokenScope { table: table.def.id, key };
        ContextToken::seal(&self.token_key, scope, context).into_bytes().into()
    }

    /// The table of a request that only typed tables have an answer to.
    pub(crate) fn typed_table(
        &self,
        name: &TableName,
        level: ConsistencyLevel,
    ) -> Result<Arc<TableRef>, RequestError> {
        let table = self.cluster.table(name)?;
        if !table.is_typed() {
            let policy = table.def.options.policy_name();
            let why = format!(
                "{name} has the policy {policy}; collections need a table with the policy `typed`"
            );
            return Err(RequestError::InvalidArgument { what: "table", why });
        }
        if scope_of(level).is_some() {
            let why = "is not supported on typed tables, except to get, put and delete strings";
            return Err(RequestError::Level { level, why });
        }
        Ok(table)
    }

    /// A context for clients that always send one back. A write to a typed table merges with what
    /// it has not seen, so the context can be empty.
    pub(super) fn nothing_seen(&self, table: &TableRef, key: &[u8]) -> Bytes {
        self.seal(table, key, &Context::default())
    }

    pub(super) fn check_write(
        &self,
        table: &TableName,
        item: &PutItem,
    ) -> Result<Arc<TableRef>, RequestError> {
        self.env.options().limits.check_key(&item.key)?;
        self.env.options().limits.check_value(item.value.as_ref().map_or(0, Bytes::len))?;
        self.cluster.table(table)
    }

    pub(super) fn resolve(
        &self,
        table: &TableRef,
        item: PutItem,
        before: Option<&GetOutcome>,
    ) -> Result<ResolvedWrite, RequestError> {
        let PutItem { key, value, expiry, context, write_id } = item;
        let now = self.env.wall();
        let expires = match new_end(expiry, table, now) {
            Some(end) => end,
            None => kept_expiry(before)?,
        };
        let scope = TokenScope { table: table.def.id, key: &key };
        let context = match context {
            Some(token) => WriteContext::Seen(ContextToken::open(&self.token_key, scope, &token)?),
            None if value.is_none() && table.def.options.policy == ConflictPolicy::Siblings => {
                WriteContext::WhatIsHere
            }
            None => WriteContext::None,
        };
        let expires = expires.filter(|_| value.is_some());
        Ok(ResolvedWrite {
            key,
            write: LocalWrite { value, expires, context, write_id, must_win: false, epoch: None },
        })
    }
}

/// The expiry time of a value that is put now, if any; `None` keeps the current expiry.
pub(super) fn new_end(expiry: Expiry, table: &TableRef, now: Millis) -> Option<Option<Millis>> {
    match expiry {
        Expiry::At(at) => Some(Some(at)),
        Expiry::Never => Some(None),
        Expiry::TableDefault => Some(table.def.options.default_end(now)),
        Expiry::Keep => None,
    }
}

/// The later of two deadlines, of which `None` never comes.
pub(super) fn later_deadline(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.zip(other).map(|(one, other)| one.max(other))
}

pub(super) fn kept_expiry(before: Option<&GetOutcome>) -> Result<Option<Millis>, RequestError> {
    match before.map(|before| before.values.as_slice()) {
        None | Some([]) => Ok(None),
        Some([value]) => Ok(value.expires),
        Some(several) => Err(RequestError::Siblings { count: several.len() }),
    }
}
