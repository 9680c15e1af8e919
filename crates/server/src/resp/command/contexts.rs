//! `MERIDIAN.GET`, `MERIDIAN.SET` and `MERIDIAN.DEL`: what Redis has no word for. A read shows all values of a
//! key and their context, and a write that brings the context replaces those values and no others.

use bytes::Bytes;
use meridian_service::{Expiry, Get, Put, PutItem, Request};

use super::strings::{SetOptions, item, read, set_options, write};
use super::{Desk, Understood};
use crate::resp::action::{Action, Shape, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::merge_faults::FaultMode;
use crate::resp::reply::{Protocol, Reply};
use crate::token::parse_token;

pub(super) fn get(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let get = Get { with_context: true, ..read(desk, args.bytes(1)) };
    Ok(Action::Run(Work::Ask(Request::Get(get), Shape::Siblings)))
}

/// `MERIDIAN.FAULTS [DEFAULT | ERROR | ATTRIBUTE]`.
pub(super) fn faults(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.len() == 1 {
        return Ok(Action::Reply(Reply::word(desk.session.faults.name())));
    }
    let mode = FaultMode::EVERY.into_iter().find(|mode| args.len() == 2 && args.is(1, mode.name()));
    let mode = mode.ok_or(CommandError::Syntax)?;
    if mode == FaultMode::Attribute && desk.session.protocol != Protocol::Resp3 {
        return Err(CommandError::Refused("attributes need RESP3; send HELLO 3 first".to_owned()));
    }
    desk.session.faults = mode;
    Ok(Action::Reply(Reply::OK))
}

/// The context at the `n`th argument, if one is there, and where the next option is.
fn context(args: Args<'_>, n: usize) -> Result<(Option<Bytes>, usize), CommandError> {
    if !args.is(n, "CTX") {
        return Ok((None, n));
    }
    if n + 1 == args.len() {
        return Err(CommandError::Syntax);
    }
    Ok((Some(parse_token("context", args.get(n + 1))?), n + 2))
}

pub(super) fn set(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (context, next) = context(args, 3)?;
    let SetOptions { expiry, condition, get } = set_options(desk, args, next)?;
    if get {
        return Err(CommandError::Syntax);
    }
    let item = item(args.bytes(1), args.bytes(2), expiry.unwrap_or_default());
    let put = write(desk, PutItem { context, ..item }, condition);
    Ok(writes(put))
}

pub(super) fn del(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (context, next) = context(args, 2)?;
    if next != args.len() {
        return Err(CommandError::Syntax);
    }
    let item = item(args.bytes(1), Bytes::new(), Expiry::Never);
    Ok(writes(write(desk, PutItem { value: None, context, ..item }, None)))
}

fn writes(put: Put) -> Action {
    Action::Run(Work::Ask(Request::Put(Put { with_context: true, ..put }), Shape::Context))
}
