//! Checks of requests that need no data.

use meridian_crdt::typed::{Kind, Operation, Part, Selection, Subkey};
use meridian_service::{Change, End, KeyPart, Only, Pop, ReadKey, RequestError, Step};
use meridian_types::{KeyError, Limits};

fn invalid<T>(what: &'static str, why: impl Into<String>) -> Result<T, RequestError> {
    Err(RequestError::InvalidArgument { what, why: why.into() })
}

/// Checks a change, and returns the data type that it requires of its key.
///
/// # Errors
/// The key is invalid, there are too many steps, or the steps do not belong together.
pub fn check_change(change: &Change, limits: &Limits) -> Result<Option<Kind>, RequestError> {
    limits.check_key(&change.key)?;
    if let Some(pop) = change.pop {
        return check_pop(change, pop).map(|()| change.kind);
    }
    let (count, most) = (change.steps.len(), limits.batch_keys);
    if count == 0 || count > most {
        return invalid("steps", format!("{count} steps; 1 to {most} are allowed"));
    }
    let mut wanted = change.kind;
    for step in &change.steps {
        if step.field.is_some() && matches!(step.operation, Operation::Expire(_)) {
            return invalid("steps", "a map field cannot have its own expiry; set it on the map");
        }
        check_condition(step)?;
        let Some(kind) = step.operation.subkey(step.field.clone()).kind() else { continue };
        if *wanted.get_or_insert(kind) != kind {
            return invalid("steps", "the steps apply to different data types");
        }
    }
    Ok(wanted)
}

/// Refuses a condition that has nothing to compare.
fn check_condition(step: &Step) -> Result<(), RequestError> {
    match (&step.only, &step.operation) {
        (Only::Value(_), Operation::Clear | Operation::Expire(_)) => {
            invalid("only", "a clear or an expiry cannot depend on a value")
        }
        (Only::Always | Only::Absent | Only::Present | Only::Value(_), _)
        | (_, Operation::Score(..) | Operation::Raise(..) | Operation::Expire(_)) => Ok(()),
        _ => invalid("only", "only a score or an expiry can be higher or lower"),
    }
}

/// Checks the sizes of a written element as the client counts them, without their encoding.
pub(crate) fn check_element(
    key: &[u8],
    subkey: &Subkey,
    operation: &Operation,
    limits: &Limits,
) -> Result<(), KeyError> {
    let member = match &subkey.part {
        Part::Row(Kind::Set | Kind::GSet | Kind::SortedSet, member) => member.len(),
        _ => 0,
    };
    let bytes = key.len() + subkey.field.as_ref().map_or(0, |field| field.len()) + member;
    let limit = Limits::DEFAULT.key_bytes;
    match operation {
        _ if bytes > limit => Err(KeyError::KeyTooLarge { bytes, limit }),
        Operation::Set(value) | Operation::Assign(value) => limits.check_value(value.len()),
        _ => Ok(()),
    }
}

fn check_pop(change: &Change, Pop { end, count }: Pop) -> Result<(), RequestError> {
    match (change.kind, end) {
        _ if !change.steps.is_empty() => invalid("pop", "cannot be combined with steps"),
        _ if count > Pop::MAX_COUNT => {
            invalid("pop", format!("{count} members; at most {} are allowed", Pop::MAX_COUNT))
        }
        (Some(Kind::SortedSet), End::Lowest | End::Highest) | (Some(Kind::Set), End::Random) => {
            Ok(())
        }
        (kind, end) => invalid(
            "pop",
            format!(
                "cannot pop {end:?} from {kind:?}; a set pops any member, a sorted set its lowest \
                 or highest"
            ),
        ),
    }
}

/// Checks the arguments of a read.
///
/// # Errors
/// An argument is invalid.
pub fn check_read(read: &ReadKey, limits: &Limits) -> Result<(), RequestError> {
    let in_field = read.field.is_some();
    match &read.part {
        KeyPart::Members(Kind::Map, _) if in_field => {
            invalid("members", "a map field cannot hold another map")
        }
        KeyPart::Members(_, names) => check_count(names.len(), limits),
        KeyPart::Selected(..) if in_field => {
            invalid("selected", "members of a map field can only be read by page or by name")
        }
        KeyPart::Selected(kind, _) if !matches!(kind, Kind::Set | Kind::SortedSet) => invalid(
            "selected",
            format!("cannot select from {kind:?}; only sets and sorted sets support selection"),
        ),
        KeyPart::Selected(_, Selection { count, .. }) if *count > Selection::MAX_COUNT => invalid(
            "selected",
            format!("{count} members; at most {} are allowed", Selection::MAX_COUNT),
        ),
        KeyPart::Page { limit, .. } if !(1..=limits.page_rows).contains(limit) => invalid(
            "limit",
            format!("invalid page size {limit}; use 1 to {} elements", limits.page_rows),
        ),
        _ => Ok(()),
    }
}

/// Checks the number of keys of a request.
///
/// # Errors
/// There are too many.
pub fn check_count(keys: usize, limits: &Limits) -> Result<(), RequestError> {
    let limit = limits.batch_keys;
    if keys > limit {
        return invalid("keys", format!("{keys} keys exceed the limit of {limit} per request"));
    }
    Ok(())
}
