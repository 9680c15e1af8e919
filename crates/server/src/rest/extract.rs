//! What comes with a request: table, key, level, deadline, id, context, write id.

use std::time::Duration;

use axum::body::Bytes as Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use meridian_service::{CallContext, Expiry, RequestError};
use meridian_types::{ConsistencyLevel, Millis, TableName};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Desk;
use super::parameters::{Declared, OwnValues, Parameter};
use super::problem::{Problem, invalid};
use super::text::percent_decode;
use crate::access::Principal;
pub(super) use crate::access::http::Refusal;
use crate::token::{parse_session, parse_token};
use crate::{access, codes, elements, idempotency};

/// The causal context, both ways.
pub(super) const CONTEXT: HeaderName = HeaderName::from_static("meridian-context");
/// The request's id, both ways.
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("meridian-request-id");
/// The session, both ways.
pub(super) const SESSION: HeaderName = HeaderName::from_static("meridian-session");
/// The write's id.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static(idempotency::IDEMPOTENCY_KEY);

/// What follows `?`. [`super::accepted`] has refused unknown names.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    pub(super) consistency: Option<String>,
    pub(super) timeout: Option<String>,
    pub(super) ttl: Option<String>,
    pub(super) expires: Option<u64>,
    pub(super) cursor: Option<String>,
    pub(super) limit: Option<usize>,
    pub(super) values: Option<bool>,
    pub(super) if_exists: Option<bool>,
    pub(super) force: Option<bool>,
    #[serde(rename = "as")]
    pub(super) strength: Option<String>,
}

/// What comes with every request.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) caller: Principal,
    pub(super) context: CallContext,
    /// The tokens of the session that the request is part of.
    pub(super) session: Option<Vec<Bytes>>,
    pub(super) consistency: ConsistencyLevel,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    /// The base of relative TTLs.
    pub(super) now: Millis,
    own: OwnValues,
    path: String,
    max_elements: usize,
}

impl FromRequestParts<Desk> for Call {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, desk: &Desk) -> Result<Self, Problem> {
        Self::read(parts, desk).map_err(|error| Problem::from(&error))
    }
}

impl Call {
    fn read(parts: &Parts, desk: &Desk) -> Result<Self, RequestError> {
        let (shared, own) = match parts.extensions.get::<Declared>() {
            Some(declared) => declared.split(&parts.uri)?,
            None => (parts.uri.clone(), Vec::new()),
        };
        let query = axum::extract::Query::<Query>::try_from_uri(&shared);
        let query = query.map_err(|why| invalid("query", why.body_text()))?.0;
        let consistency = match &query.consistency {
            None => desk.front.options.default_consistency,
            Some(word) => {
                word.parse().map_err(|why: meridian_types::ParseConsistencyLevelError| {
                    invalid("consistency", why.to_string())
                })?
            }
        };
        let timeout = query.timeout.as_deref().map(|text| duration("timeout", text)).transpose()?;
        let id = header_text(&parts.headers, &REQUEST_ID, "request id")?
            .map(|text| text.parse().map_err(|why| invalid("request id", format!("{why}"))))
            .transpose()?;
        let context = desk.front.context(id, timeout);
        desk.front.continue_trace(&context, |name| Some(parts.headers.get(name)?.as_bytes()));
        Ok(Self {
            caller: access::http::caller(&desk.front, &parts.extensions)?,
            context,
            session: session(&parts.headers)?,
            consistency,
            query,
            own,
            headers: parts.headers.clone(),
            now: desk.front.now(),
            path: parts.uri.path().to_owned(),
            max_elements: elements::limit(desk.front.limits()),
        })
    }

    /// Keyspace, table and what follows, of a path that starts with `/v1/` and one more word.
    fn parts(&self) -> (&str, &str, &str) {
        let mut parts = self.path.splitn(6, '/').skip(3);
        let mut next = || parts.next().unwrap_or_default();
        (next(), next(), next())
    }

    /// What stands behind the last slash.
    pub(super) fn last_part(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// The table that the path names, and what stands behind a `:` in it.
    pub(super) fn table_and_verb(&self) -> Result<(TableName, Option<&str>), RequestError> {
        let (keyspace, table, _) = self.parts();
        let (table, verb) = match table.split_once(':') {
            Some((table, verb)) => (table, Some(verb)),
            None => (table, None),
        };
        let name = TableName::new(keyspace, table);
        Ok((name.map_err(|why| invalid("table", why.to_string()))?, verb))
    }

    /// The table that the path names.
    pub(super) fn table(&self) -> Result<TableName, RequestError> {
        let (keyspace, table, _) = self.parts();
        TableName::new(keyspace, table).map_err(|why| invalid("table", why.to_string()))
    }

    /// The key that the path names: any bytes, percent-encoded. A slash may stand for itself.
    pub(super) fn key(&self) -> Result<Bytes, RequestError> {
        percent_decode("key", self.parts().2)
    }

    /// Every value of one of the route's own query parameters.
    pub(super) fn own_all(&self, parameter: &Parameter) -> Vec<Bytes> {
        let named = self.own.iter().filter(|(name, _)| *name == parameter.name);
        named.map(|(_, value)| value.clone()).collect()
    }

    /// The only value of one of the route's own query parameters.
    pub(super) fn own(&self, parameter: &Parameter) -> Result<Option<Bytes>, RequestError> {
        let mut values = self.own_all(parameter);
        if values.len() > 1 {
            return Err(invalid("query", format!("`{}` is given more than once", parameter.name)));
        }
        Ok(values.pop())
    }

    /// As [`Self::own`], for a number or a boolean.
    pub(super) fn own_parsed<T: std::str::FromStr<Err: std::fmt::Display>>(
        &self,
        parameter: &Parameter,
    ) -> Result<Option<T>, RequestError> {
        let parsed = self.own(parameter)?.map(|text| String::from_utf8_lossy(&text).parse());
        parsed.transpose().map_err(|why| invalid("query", format!("{}: {why}", parameter.name)))
    }

    /// The position from which a page continues.
    pub(super) fn cursor(&self) -> Result<Option<Bytes>, RequestError> {
        self.query.cursor.as_ref().map(|text| parse_token("cursor", text.as_bytes())).transpose()
    }

    /// What the client has read of the key.
    pub(super) fn causal_context(&self) -> Result<Option<Bytes>, RequestError> {
        let header = self.headers.get(CONTEXT);
        header.map(|value| parse_token("Meridian-Context", value.as_bytes())).transpose()
    }

    /// The write's id.
    pub(super) fn write_id(&self) -> Result<Option<meridian_types::WriteId>, RequestError> {
        let what = "Idempotency-Key";
        let text = header_text(&self.headers, &IDEMPOTENCY_KEY, what)?;
        text.map(|text| {
            text.parse().map_err(|why| invalid(what, format!("not a valid UUID: {why}")))
        })
        .transpose()
    }

    /// When a value that is written expires.
    pub(super) fn expiry(&self) -> Result<Expiry, RequestError> {
        match (self.query.ttl.as_deref(), self.query.expires) {
            (None, None) => Ok(Expiry::TableDefault),
            (None, Some(millis)) => Ok(Expiry::At(Millis(millis))),
            (Some(text), None) => parse_ttl(text, self.now),
            (Some(_), Some(_)) => Err(invalid("ttl", "cannot be combined with expires".to_owned())),
        }
    }

    /// Parses a JSON body. Fields that are not known are refused by the types themselves.
    pub(super) fn json<T: DeserializeOwned>(&self, body: &Body) -> Result<T, Refusal> {
        elements::check_json(body, self.max_elements)?;
        serde_json::from_slice(body)
            .map_err(|why| Refusal::Door(codes::MALFORMED, format!("invalid request body: {why}")))
    }

    /// Whether the client wants JSON.
    pub(super) fn wants_json(&self) -> bool {
        let accepted = self.headers.get_all(axum::http::header::ACCEPT).iter();
        accepted.filter_map(|value| value.to_str().ok()).any(|v| v.contains("application/json"))
    }
}

/// Parses a duration, `never` or `keep`.
pub(super) fn parse_ttl(text: &str, now: Millis) -> Result<Expiry, RequestError> {
    match text {
        "never" => Ok(Expiry::Never),
        "keep" => Ok(Expiry::Keep),
        _ => Ok(Expiry::At(after(now, duration("ttl", text)?))),
    }
}

/// The time that is `ttl` from now.
pub(super) fn after(now: Millis, ttl: Duration) -> Millis {
    now.plus(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

/// The session's tokens, of one header or of several.
fn session(headers: &HeaderMap) -> Result<Option<Vec<Bytes>>, RequestError> {
    let mut tokens = None;
    for value in headers.get_all(&SESSION) {
        tokens.get_or_insert_with(Vec::new).extend(parse_session(value.as_bytes())?);
    }
    Ok(tokens)
}

fn header_text<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
    what: &'static str,
) -> Result<Option<&'h str>, RequestError> {
    let read = |value: &'h axum::http::HeaderValue| value.to_str();
    let text = headers.get(name).map(read).transpose();
    text.map_err(|why| invalid(what, why.to_string()))
}

/// A number and a unit: `500ms`, `2s`, `1.5s` is not one.
pub(super) fn duration(what: &'static str, text: &str) -> Result<Duration, RequestError> {
    meridian_types::duration::parse(text).map_err(|_cause| {
        invalid(
            what,
            format!("invalid duration `{text}`; use a form such as 500ms, 2s, 10m, 1h or 7d"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("t", "500ms").unwrap(), Duration::from_millis(500));
        assert_eq!(duration("t", "7d").unwrap(), Duration::from_secs(7 * 86_400));
        for bad in ["", "5", "ms", "-1s", "1.5s", "0s", "99999999999999999999s", "5 s"] {
            assert!(duration("t", bad).is_err(), "{bad}");
        }
        assert!(duration("t", &format!("{}d", u64::MAX)).is_err());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_text_is_read_or_refused(text in ".{0,40}", bytes: Vec<u8>) {
            let _ = duration("t", &text);
            let _ = percent_decode("t", &text);
            let _ = parse_token("t", &bytes);
            let _ = elements::check_json(&bytes, 4);
        }
    }
}
