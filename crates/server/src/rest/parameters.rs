//! Descriptions of query parameters and headers, and the parameters that several routes share.

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::Uri;
use bytes::Bytes;
use meridian_service::RequestError;
use meridian_types::ConsistencyLevel;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::problem::invalid;
use super::route::SchemaOf;
use super::text::percent_decode;

/// Where a parameter is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In the query, as a field of [`super::extract::Query`].
    Query,
    /// In the query, as any bytes; see [`super::extract::Call::own`].
    OwnQuery,
    Header,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) place: Place,
    pub(super) schema: SchemaOf,
    pub(super) description: &'static str,
}

impl Parameter {
    pub(super) const fn query<T: JsonSchema>(
        name: &'static str,
        description: &'static str,
    ) -> Self {
        Self { name, place: Place::Query, schema: T::json_schema, description }
    }

    pub(super) const fn own<T: JsonSchema>(name: &'static str, description: &'static str) -> Self {
        Self { place: Place::OwnQuery, ..Self::query::<T>(name, description) }
    }

    pub(super) const fn header(name: &'static str, description: &'static str) -> Self {
        Self { place: Place::Header, ..Self::query::<String>(name, description) }
    }
}

/// The decoded values of a route's own query parameters, which may be any bytes and may repeat.
pub(super) type OwnValues = Vec<(&'static str, Bytes)>;

/// A route's own query parameters.
#[derive(Clone)]
pub(super) struct Declared(Arc<[Parameter]>);

impl Declared {
    pub(super) fn of(parameters: &[Parameter]) -> Option<Self> {
        let own = parameters.iter().filter(|it| it.place == Place::OwnQuery);
        Some(Self(own.copied().collect())).filter(|own| !own.0.is_empty())
    }

    /// Returns a URI with the shared parameters of a request, and the values of the others.
    pub(super) fn split(&self, uri: &Uri) -> Result<(Uri, OwnValues), RequestError> {
        let (mut shared, mut own) = (Vec::new(), Vec::new());
        for (name, value) in pairs(uri) {
            match self.0.iter().find(|it| it.name == name) {
                Some(it) => own.push((it.name, percent_decode("query", &value.replace('+', " "))?)),
                None => shared.push(format!("{name}={value}")),
            }
        }
        let shared = format!("/?{}", shared.join("&")).parse::<Uri>();
        Ok((shared.map_err(|why| invalid("query", why.to_string()))?, own))
    }
}

/// The names and encoded values of a query.
pub(super) fn pairs(uri: &Uri) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (percent_decode_str(name).decode_utf8_lossy(), value))
}

fn level(_: &mut SchemaGenerator) -> Schema {
    let names = Vec::from_iter(ConsistencyLevel::EVERY.iter().map(|it| it.name()));
    json_schema!({ "type": "string", "enum": names })
}

fn uuid(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "format": "uuid" })
}

fn matching(pattern: &str) -> Schema {
    json_schema!({ "type": "string", "pattern": pattern })
}

pub(super) const CONSISTENCY: Parameter = Parameter {
    schema: level,
    ..Parameter::query::<String>("consistency", "How many replicas must answer.")
};
pub(super) const TIMEOUT: Parameter = Parameter {
    schema: |_| matching("^0*[1-9][0-9]*(ms|s|m|h|d)$"),
    ..Parameter::query::<String>("timeout", "A duration with a unit, such as `500ms` or `2s`.")
};
pub(super) const TTL_PATTERN: &str = "^(0*[1-9][0-9]*(ms|s|m|h|d)|never|keep)$";
pub(super) const TTL: Parameter = Parameter {
    schema: |_| matching(TTL_PATTERN),
    ..Parameter::query::<String>("ttl", "Time to live: a duration such as `7d`, `never` or `keep`.")
};
pub(super) const EXPIRES: Parameter =
    Parameter::query::<u64>("expires", "The expiry in Unix milliseconds, instead of `ttl`.");
pub(super) const LIMIT: Parameter =
    Parameter::query::<std::num::NonZeroU32>("limit", "The maximum number of results.");
pub(super) const CURSOR: Parameter =
    Parameter::query::<String>("cursor", "`next` from the previous page.");

pub(super) const REQUEST_ID: Parameter = Parameter {
    schema: uuid,
    ..Parameter::header("Meridian-Request-Id", "Identifies the request in the logs.")
};
pub(super) const WRITE_ID: Parameter = Parameter {
    schema: uuid,
    ..Parameter::header("Idempotency-Key", "Repeat it in a retry, so that the write applies once.")
};
pub(super) const MERGE_FAULT: Parameter =
    Parameter::header("Meridian-Merge-Fault", "Present if the merge function failed on a key.");
pub(super) const PARTIAL_CONTEXT: Parameter = Parameter::header(
    "Meridian-Partial-Context",
    "Present if a context covered only part of a final fold, so that removed data stays.",
);
pub(super) const SESSION: Parameter =
    Parameter::header("Meridian-Session", "Comma-separated session tokens, or `new` to start one.");
pub(super) const NODE: Parameter =
    Parameter::header("Meridian-Node", "The node that runs the operation. Default: this one.");
