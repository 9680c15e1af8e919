//! Reads and writes of the items of one partition, as the client has asked for them.
//!
//! The replica that evaluates one *resolves* it with its own time, limits and context key, and
//! refuses it if it is invalid. A coordinator forwards invalid requests and expects that error,
//! so these types can hold every request.

use bytes::Bytes;
use meridian_crdt::typed::items::{MAX_SORT_KEY_BYTES, SortRange};
use meridian_crdt::{Context, ContextToken};
use meridian_service::items::{ItemAction, ItemRead, ItemWrite};
use meridian_service::{Condition, Expiry, RequestError};
use meridian_types::{Limits, Millis};

use crate::{Lifetime, invalid};

const DEFAULT_LIMIT: usize = 100;

/// The first byte of a cursor, for each direction. The last sort key follows.
const fn cursor_tag(reverse: bool) -> u8 {
    if reverse { b'<' } else { b'>' }
}

fn check_size(what: &'static str, bytes: usize) -> Result<(), RequestError> {
    if bytes > MAX_SORT_KEY_BYTES {
        return Err(invalid(what, format!("a sort key has at most {MAX_SORT_KEY_BYTES} bytes")));
    }
    Ok(())
}

/// The sort keys that satisfy all bounds. The default has every sort key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Included.
    pub start: Bytes,
    /// Excluded.
    pub end: Option<Bytes>,
    /// What the sort keys start with.
    pub prefix: Bytes,
    /// The only sort key.
    pub equals: Option<Bytes>,
    /// The typed value from which the client has derived `start`, or nothing.
    pub typed_start: Bytes,
    /// The same for `end`.
    pub typed_end: Bytes,
}

impl Range {
    /// The bounds as one range.
    ///
    /// # Errors
    /// A bound is too long.
    pub fn resolve(&self) -> Result<SortRange, RequestError> {
        let Self { start, end, prefix, equals, typed_start, typed_end } = self;
        for bound in [start, prefix, typed_start, typed_end].into_iter().chain(end).chain(equals) {
            // One more byte makes a bound that lies just after a sort key.
            check_size("range", bound.len().saturating_sub(1))?;
        }
        let only = equals.clone().map(SortRange::only).unwrap_or_default();
        let range = SortRange { start: start.clone(), end: end.clone() };
        Ok(range.within(&SortRange::prefix(prefix.clone())).within(&only))
    }

    fn bytes(&self) -> usize {
        let bounds = [&self.start, &self.prefix].into_iter().chain(&self.end).chain(&self.equals);
        bounds.map(Bytes::len).sum()
    }
}

/// Reads one page of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// The partition key.
    pub partition: Bytes,
    /// The sort keys.
    pub range: Range,
    /// If not empty, only these of them.
    pub sort_keys: Vec<Bytes>,
    /// From [`Self::cursor_after`], to continue an earlier page.
    pub cursor: Option<Bytes>,
    /// The most items, or 0 for the default.
    pub limit: u32,
    /// Whether to start at the highest sort key.
    pub reverse: bool,
    /// Whether the items are only counted.
    pub count_only: bool,
    /// Whether to return causal contexts.
    pub with_context: bool,
    /// See [`ItemRead::function`]. Only a coordinator sets it.
    pub function: Option<u64>,
}

impl Read {
    /// The read of one item.
    #[must_use]
    pub fn one(partition: Bytes, sort_key: Bytes) -> Self {
        Self { partition, sort_keys: vec![sort_key], ..Self::default() }
    }

    /// The sort keys that it names, if it reads no range.
    pub fn named(&self) -> impl Iterator<Item = &Bytes> {
        self.sort_keys.iter().chain(&self.range.equals)
    }

    /// The cursor of the page that follows a sort key.
    #[must_use]
    pub fn cursor_after(&self, last: &[u8]) -> Bytes {
        [&[cursor_tag(self.reverse)], last].concat().into()
    }

    /// What the evaluator reads.
    ///
    /// # Errors
    /// The range, the limit or the cursor is invalid.
    pub fn resolve(&self, limits: &Limits) -> Result<ItemRead, RequestError> {
        let Self { reverse, count_only, with_context, function, .. } = *self;
        let rest = match &self.cursor {
            None => SortRange::default(),
            Some(cursor) if cursor.first() == Some(&cursor_tag(reverse)) => {
                check_size("cursor", cursor.len() - 1)?;
                SortRange::beyond(cursor.slice(1..), reverse)
            }
            Some(_) => return Err(invalid("cursor", "not from a page of items in this direction")),
        };
        if self.sort_keys.len() > limits.batch_keys {
            return Err(invalid("sort_keys", format!("use at most {}", limits.batch_keys)));
        }
        self.sort_keys.iter().try_for_each(|it| check_size("sort_keys", it.len()))?;
        let mut sort_keys = self.sort_keys.clone();
        sort_keys.sort_unstable();
        sort_keys.dedup();
        let limit = match (self.limit as usize, limits.page_rows) {
            (0, most) => most.min(DEFAULT_LIMIT.max(sort_keys.len())),
            (limit, most) if limit <= most => limit,
            (_, most) => return Err(invalid("limit", format!("use 1 to {most} items"))),
        };
        let range = self.range.resolve()?.within(&rest);
        Ok(ItemRead { range, sort_keys, count_only, reverse, limit, with_context, function })
    }

    pub(crate) fn bytes(&self) -> usize {
        let named = self.sort_keys.iter().chain(&self.cursor).map(Bytes::len);
        self.partition.len() + self.range.bytes() + named.sum::<usize>()
    }
}

/// Writes one item, or deletes a range of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The item.
    pub sort_key: Bytes,
    /// What to do.
    pub action: WriteAction,
    /// The expiry of a put or a touch.
    pub lifetime: Lifetime,
    /// The item's sealed causal context.
    pub context: Option<Bytes>,
    /// Whether the item must exist.
    pub presence: Presence,
    /// The version that the item must have, as a read has shown it.
    pub if_version: Option<String>,
}

/// What a [`Write`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteAction {
    /// Only checks the conditions.
    Check,
    /// Writes a value.
    Put(Bytes),
    /// Changes the deadline.
    Touch,
    /// Deletes the item.
    Delete,
    /// Deletes other items.
    DeleteRange(Box<Range>),
    /// The client has set `delete` or `touch` to false.
    Invalid,
}

/// The condition of a [`Write`] on the existence of its item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// There is none.
    Any,
    /// It must hold.
    Required(Condition),
    /// A condition that this version does not know.
    Unknown(i32),
}

impl Write {
    /// An unconditional put.
    #[must_use]
    pub const fn put(sort_key: Bytes, value: Bytes, expiry: Expiry) -> Self {
        Self {
            sort_key,
            action: WriteAction::Put(value),
            lifetime: Lifetime::Fixed(expiry),
            context: None,
            presence: Presence::Any,
            if_version: None,
        }
    }

    /// The value of a put.
    #[must_use]
    pub const fn value(&self) -> Option<&Bytes> {
        if let WriteAction::Put(value) = &self.action { Some(value) } else { None }
    }

    /// What the evaluator writes. `open` authenticates the context of a sort key.
    ///
    /// # Errors
    /// A field is invalid, or does not apply to the action.
    pub fn resolve(
        &self,
        now: Millis,
        open: &impl Fn(&[u8], &[u8]) -> Result<Context, RequestError>,
    ) -> Result<ItemWrite, RequestError> {
        let Self { sort_key, lifetime, context, if_version, .. } = self;
        check_size("sort_key", sort_key.len())?;
        let condition = match self.presence {
            Presence::Any => None,
            Presence::Required(condition) => Some(condition),
            Presence::Unknown(number) => {
                let why = format!("unknown enumeration value {number}; see enum Condition");
                return Err(invalid("condition", why));
            }
        };
        let is_conditional = condition.is_some() || if_version.is_some();
        let action = match &self.action {
            WriteAction::Put(value) => ItemAction::Put(value.clone(), lifetime.resolve(now)?),
            WriteAction::Touch => match lifetime.resolve(now)? {
                Expiry::Keep => return Err(invalid("expiry", "a touch cannot keep the expiry")),
                expiry => ItemAction::Touch(expiry),
            },
            WriteAction::Delete => ItemAction::Delete,
            WriteAction::DeleteRange(deleted) => {
                if is_conditional || context.is_some() || !sort_key.is_empty() {
                    let why = "the delete of a range takes no sort key, context or condition";
                    return Err(invalid("writes", why));
                }
                ItemAction::DeleteRange(deleted.resolve()?)
            }
            WriteAction::Check if is_conditional => ItemAction::Check,
            WriteAction::Check | WriteAction::Invalid => {
                return Err(invalid(
                    "writes",
                    "each needs a put, a delete, a touch or a condition",
                ));
            }
        };
        let if_version = if_version.as_ref().map(|text| u64::from_str_radix(text, 16)).transpose();
        let if_version =
            if_version.map_err(|_invalid| invalid("if_version", "not the version of an item"))?;
        // Only the context of an LWW item has a version.
        let seen = context.as_deref().and_then(ContextToken::split_version);
        let if_version = if_version.or(seen.map(|(version, _)| version));
        let context = context.as_ref().map(|token| open(sort_key, token)).transpose()?;
        Ok(ItemWrite { sort_key: sort_key.clone(), action, context, condition, if_version })
    }

    pub(crate) fn bytes(&self) -> usize {
        let action = match &self.action {
            WriteAction::DeleteRange(range) => range.bytes(),
            _ => self.value().map_or(0, Bytes::len),
        };
        self.sort_key.len() + action + self.context.as_ref().map_or(0, Bytes::len)
    }
}
