//! The names that most commands use.

pub(crate) use bytes::Bytes;
pub(crate) use meridian_crdt::typed::{Element, Kind, Operation};
pub(crate) use meridian_service::{
    Change, Condition, Expiry, Get, KeyElement, KeyOutcome, KeyPart, Mistyped, Only, Outcome, Put,
    PutItem, Request, RequestError, Shows, Step,
};
pub(crate) use meridian_types::{ConsistencyLevel, Millis, TableName};

pub(crate) use super::db::Db;
pub(crate) use super::db::request::{check_kind, put_item};
pub(crate) use super::plan::{Body, Flags, Plan};
pub(crate) use super::session::Session;
pub(crate) use super::{Action, Ctx, Parsed};
pub(crate) use crate::codec::args::Args;
pub(crate) use crate::codec::error::{CommandError, Replied, Result, not_a_number, refused};
pub(crate) use crate::codec::reply::Reply;
