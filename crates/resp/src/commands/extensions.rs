//! The commands that Redis lacks: consistency levels, sessions, causal contexts and nested fields.

use meridian_front::PipelineOrder;
use meridian_front::token::{parse_token, token};

use super::db::caller::CausalSession;
use super::prelude::*;
use super::spec::Spec;
use super::strings::{SetOptions, set_options};
use crate::codec::reply::Protocol;

pub(super) fn consistency(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    match args.len() {
        1 => Reply::word(cx.session.level.name()).into(),
        2 => {
            let level = args.text(1).parse::<ConsistencyLevel>();
            cx.session.level = level.map_err(refused)?;
            Reply::OK.into()
        }
        _ => Err(CommandError::Arity("consistency".to_owned())),
    }
}

pub(super) fn session(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let causal = &mut cx.session.causal;
    match args.len() {
        1 => return Reply::word(if causal.is_some() { "ON" } else { "OFF" }).into(),
        2 if args.is(1, "ON") => {
            causal.get_or_insert_with(CausalSession::begin);
        }
        2 if args.is(1, "OFF") => *causal = None,
        2 if args.is(1, "TOKEN") => {
            return Plan::keyless(Flags::BARRIER, async |db, ()| {
                Ok(db.caller()?.session.map_or(Reply::Null, |it| Reply::Text(it.text())))
            })
            .into();
        }
        3 if args.is(1, "TOKEN") => *causal = Some(CausalSession::resume(args.get(2))?),
        _ => return Err(CommandError::Syntax),
    }
    Reply::OK.into()
}

/// How a connection's replies report a failed merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FaultMode {
    /// Only where no client can mistake the report for a value.
    #[default]
    Default,
    /// Also with an error, if the command writes nothing.
    Error,
    /// Also with an attribute, in RESP3.
    Attribute,
}

impl FaultMode {
    pub(crate) const EVERY: [Self; 3] = [Self::Default, Self::Error, Self::Attribute];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Default => "DEFAULT",
            Self::Error => "ERROR",
            Self::Attribute => "ATTRIBUTE",
        }
    }
}

/// `MERIDIAN.FAULTS [DEFAULT | ERROR | ATTRIBUTE]`.
pub(super) fn faults(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() == 1 {
        return Ok(Action::Reply(Reply::word(cx.session.faults.name())));
    }
    let mode = FaultMode::EVERY.into_iter().find(|mode| args.len() == 2 && args.is(1, mode.name()));
    let mode = mode.ok_or(CommandError::Syntax)?;
    if mode == FaultMode::Attribute && cx.session.protocol != Protocol::Resp3 {
        return Err(refused("attributes need RESP3; send HELLO 3 first"));
    }
    cx.session.faults = mode;
    Reply::OK.into()
}

/// `MERIDIAN.ORDER [DEFAULT | ORDERED | UNORDERED]`.
pub(super) fn pipeline(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let name = |order| match order {
        None => "DEFAULT",
        Some(PipelineOrder::Unordered) => "UNORDERED",
        Some(_) => "ORDERED",
    };
    if args.len() == 1 {
        return Reply::word(name(cx.session.order)).into();
    }
    let orders = [None, Some(PipelineOrder::Ordered), Some(PipelineOrder::Unordered)];
    let order = orders.into_iter().find(|order| args.len() == 2 && args.is(1, name(*order)));
    cx.session.order = order.ok_or(CommandError::Syntax)?;
    Reply::OK.into()
}

/// `MERIDIAN.GET key`: all siblings, and the context that covers them.
pub(super) fn get(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Plan::request(Get { with_context: true, ..cx.target().get(args.bytes(1)) }, |got| {
        let values = Reply::bulks(got.values.into_iter().map(|read| read.value));
        Ok(Reply::Array(vec![values, context_text(got.context)]))
    })
    .into()
}

fn context_text(context: Option<Bytes>) -> Reply {
    context.map_or(Reply::Null, |context| Reply::Text(token(&context)))
}

/// Parses `[CTX context]` at `n`. Also returns the position of the next argument.
fn context(args: Args<'_>, n: usize) -> Result<(Option<Bytes>, usize)> {
    if !args.is(n, "CTX") {
        return Ok((None, n));
    }
    if n + 1 == args.len() {
        return Err(CommandError::Syntax);
    }
    Ok((Some(parse_token("context", args.get(n + 1))?), n + 2))
}

pub(super) fn set(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (context, next) = context(args, 3)?;
    let SetOptions { expiry, condition, get } = set_options(cx, args, next)?;
    if get {
        return Err(CommandError::Syntax);
    }
    let item = put_item(args.bytes(1), Some(args.bytes(2)), expiry.unwrap_or_default());
    write(cx, PutItem { context, ..item }, condition)
}

pub(super) fn del(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (context, next) = context(args, 2)?;
    if next != args.len() {
        return Err(CommandError::Syntax);
    }
    write(cx, PutItem { context, ..put_item(args.bytes(1), None, Expiry::Never) }, None)
}

/// Replies with the new context, or with null if the condition fails.
fn write(cx: &Ctx<'_>, item: PutItem, condition: Option<Condition>) -> Parsed {
    let put = Put { with_context: true, ..cx.target().put(item, condition) };
    Plan::request(put, |done| Ok(context_text(done.context.filter(|_| done.applied)))).into()
}

/// `MERIDIAN.FIELD field command key [argument ...]` runs a command on a hash field.
pub(super) fn field(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (field, inner) = (args.bytes(1), args.skip(2));
    let spec = Spec::find(inner)?;
    spec.check_arity(inner)?;
    let unsupported =
        || Err(refused(format!("{} cannot be applied to a hash field", spec.command.name)));
    if !matches!(spec.command.group, "set" | "sorted-set" | "hyperloglog" | "string") {
        return unsupported();
    }
    let Action::Run(mut plan) = spec.parse(cx, inner)? else { return unsupported() };
    if plan.has(Flags::FIELD) {
        return Plan::on_keys(plan.keys(), plan.flags, async move |db, _| {
            plan.evaluate(Db { field: Some(&field), ..db }).await
        })
        .into();
    }
    let Body::Request(request, _) = &mut plan.body else { return unsupported() };
    match &mut **request {
        Request::Change(change) => {
            change.steps.iter_mut().for_each(|step| step.field = Some(field.clone()))
        }
        Request::ReadKey(read) => read.field = Some(field),
        _ => return unsupported(),
    }
    plan.into()
}
