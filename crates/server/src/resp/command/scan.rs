//! `SCAN`.

use bytes::Bytes;
use meridian_service::Scan;

use super::{Desk, Understood, integer};
use crate::resp::action::{Action, Filter, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::execute::position_of;
use crate::resp::glob;

/// Rows looked at where `COUNT` says nothing. Redis takes 10; a page here may be a round trip.
const DEFAULT_COUNT: usize = 100;

/// What a page gave for the next one.
pub(super) fn cursor(args: Args<'_>, n: usize) -> Result<u64, CommandError> {
    let cursor = std::str::from_utf8(args.get(n)).ok().and_then(|text| text.parse().ok());
    cursor.ok_or_else(|| CommandError::Refused("invalid cursor".to_owned()))
}

/// The cursor is the position on the ring that the page before ended at, as a number; 0 is the
/// beginning and the end. The node keeps nothing between two calls.
pub(super) fn scan(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let cursor = cursor(args, 1)?;
    let mut filter = Filter::default();
    let mut count = DEFAULT_COUNT;
    for n in (2..args.len()).step_by(2) {
        if n + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        if args.is(n, "MATCH") {
            filter.pattern = Some(args.bytes(n + 1));
        } else if args.is(n, "COUNT") {
            let wanted = usize::try_from(integer(args, n + 1)?).unwrap_or(0);
            if wanted == 0 {
                return Err(CommandError::Syntax);
            }
            // COUNT is a hint: a larger one takes the largest page.
            count = wanted.min(desk.options.limits.data.page_rows);
        } else if args.is(n, "TYPE") {
            filter.kind = Some(args.text(n + 1).to_ascii_lowercase());
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let prefix = filter.pattern.as_deref().map(glob::literal_prefix).unwrap_or_default();
    let scan = Scan {
        table: desk.session.table.clone(),
        cursor: position_of(cursor),
        limit: count,
        prefix: Bytes::copy_from_slice(prefix),
        with_values: false,
        consistency: desk.session.level,
    };
    Ok(Action::Run(Work::Scan(desk.key_scan(scan), filter)))
}

/// `KEYS pattern`: a scan to its end.
pub(super) fn keys(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let pattern = args.bytes(1);
    let scan = Scan {
        table: desk.session.table.clone(),
        cursor: None,
        limit: desk.options.limits.data.page_rows,
        prefix: Bytes::copy_from_slice(glob::literal_prefix(&pattern)),
        with_values: false,
        consistency: desk.session.level,
    };
    Ok(Action::Run(Work::Keys(desk.key_scan(scan), pattern)))
}
