//! The blocking pops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::typed::list::Side;
use meridian_service::End;

use super::{Desk, Understood, combined, lists};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::keys::{BlockingPop, KeyWork, Take, float};

/// Seconds with a fraction. Zero waits without limit.
fn timeout(text: &[u8]) -> Result<Option<Duration>, CommandError> {
    let refused = |why: &str| CommandError::Refused(format!("timeout is {why}"));
    let seconds = float(text).ok_or_else(|| refused("not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(refused("negative"));
    }
    let timeout = Duration::try_from_secs_f64(seconds).ok();
    let timeout = timeout.filter(|it| i64::try_from(it.as_millis()).is_ok());
    Ok((seconds > 0.0).then_some(timeout.ok_or_else(|| refused("out of range"))?))
}

fn block(desk: &Desk<'_>, mut keys: Vec<Bytes>, take: Take, seconds: &[u8]) -> Understood {
    let mut seen = BTreeSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    let (place, timeout, interrupt) = (desk.place(), timeout(seconds)?, Arc::default());
    let pop = BlockingPop { place, keys, take, timeout, interrupt };
    Ok(Action::Run(Work::Key(KeyWork::Blocking(Box::new(pop)))))
}

/// `key [key ...] timeout`.
fn block_on_all(desk: &Desk<'_>, args: Args<'_>, take: Take) -> Understood {
    let last = args.len() - 1;
    block(desk, (1..last).map(|n| args.bytes(n)).collect(), take, args.get(last))
}

pub(super) fn blpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_all(desk, args, Take::Values(Side::Left, None))
}

pub(super) fn brpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_all(desk, args, Take::Values(Side::Right, None))
}

/// `BLMPOP timeout`, followed by the arguments of `LMPOP`.
pub(super) fn blmpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let Action::Run(Work::Key(KeyWork::PopFirstList(_, keys, (side, count)))) =
        lists::lmpop(desk, args.behind(1))?
    else {
        return Err(CommandError::OtherOutcome);
    };
    block(desk, keys, Take::Values(side, Some(count)), args.get(1))
}

/// `source destination ... timeout`.
fn block_on_move(desk: &Desk<'_>, args: Args<'_>, from: Side, to: Side) -> Understood {
    let take = Take::Move { from, destination: args.bytes(2), to };
    block(desk, vec![args.bytes(1)], take, args.get(args.len() - 1))
}

pub(super) fn blmove(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_move(desk, args, lists::end(args, 3)?, lists::end(args, 4)?)
}

pub(super) fn brpoplpush(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_move(desk, args, Side::Right, Side::Left)
}

pub(super) fn bzpopmin(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_all(desk, args, Take::Members(End::Lowest, None))
}

pub(super) fn bzpopmax(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    block_on_all(desk, args, Take::Members(End::Highest, None))
}

/// `BZMPOP timeout`, followed by the arguments of `ZMPOP`.
pub(super) fn bzmpop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let Action::Run(Work::Key(KeyWork::PopFirst(_, keys, count, end))) =
        combined::zmpop(desk, args.behind(1))?
    else {
        return Err(CommandError::OtherOutcome);
    };
    block(desk, keys, Take::Members(end, Some(count)), args.get(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed_as_in_redis() {
        assert_eq!(timeout(b"0"), Ok(None));
        assert_eq!(timeout(b"0.25"), Ok(Some(Duration::from_millis(250))));
        assert_eq!(timeout(b"1e-20"), Ok(Some(Duration::ZERO)));
        for (text, why) in [("-1", "negative"), ("x", "not a float"), ("1e17", "out of range")] {
            let error = timeout(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(&format!("ERR timeout is {why}")), "{error}");
        }
    }
}
