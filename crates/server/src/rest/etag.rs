//! Entity tags and the precondition headers of RFC 9110, sections 8.8.3 and 13.1.

use axum::http::{HeaderMap, HeaderName, header};
use meridian_service::{Precondition, RequestError, ValueVersion, Versions};

use super::problem::invalid;

pub(super) fn etag(version: ValueVersion) -> String {
    format!("\"{version}\"")
}

/// Whether a weak tag matches the value with the same opaque tag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Strong,
    Weak,
}

/// The `If-Match` and `If-None-Match` headers of a request.
pub(super) fn precondition(headers: &HeaderMap) -> Result<Precondition, RequestError> {
    Ok(Precondition::new(
        versions(headers, header::IF_MATCH, "If-Match", Comparison::Strong)?,
        versions(headers, header::IF_NONE_MATCH, "If-None-Match", Comparison::Weak)?,
    ))
}

fn versions(
    headers: &HeaderMap,
    name: HeaderName,
    what: &'static str,
    comparison: Comparison,
) -> Result<Option<Versions>, RequestError> {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(|line| line.as_bytes()).collect();
    if lines.is_empty() {
        return Ok(None);
    }
    let why = || "use * or a comma-separated list of quoted entity tags".to_owned();
    parse(&lines.join(&b','), comparison).map(Some).ok_or_else(|| invalid(what, why()))
}

/// A well-formed tag that is no version is left out, because it matches no value.
fn parse(field: &[u8], comparison: Comparison) -> Option<Versions> {
    let mut rest = field.trim_ascii();
    if rest == b"*" {
        return Some(Versions::Any);
    }
    let mut versions = Vec::new();
    while !rest.is_empty() {
        if let Some(next) = rest.strip_prefix(b",") {
            rest = next.trim_ascii_start();
            continue;
        }
        let weak = rest.strip_prefix(b"W/");
        let quoted = weak.unwrap_or(rest).strip_prefix(b"\"")?;
        let (tag, after) = quoted.split_at(quoted.iter().position(|byte| *byte == b'"')?);
        rest = after[1..].trim_ascii_start();
        if rest.first().is_some_and(|byte| *byte != b',') {
            return None;
        }
        if weak.is_none() || comparison == Comparison::Weak {
            let version = str::from_utf8(tag).ok().and_then(|it| it.parse::<ValueVersion>().ok());
            versions.extend(version);
        }
    }
    Some(Versions::Listed(versions))
}

#[cfg(test)]
mod tests {
    use meridian_types::Hlc;

    use super::*;

    #[test]
    fn lists_follow_the_grammar() {
        let [a, b] = [1, 2].map(|stamp| ValueVersion::new(Hlc(stamp), b"value"));
        let field = format!(r#" , "x,y" ,{},, W/{} "#, etag(a), etag(b));
        assert_eq!(parse(field.as_bytes(), Comparison::Strong), Some(Versions::Listed(vec![a])));
        assert_eq!(parse(field.as_bytes(), Comparison::Weak), Some(Versions::Listed(vec![a, b])));
        assert_eq!(parse(b" * ", Comparison::Strong), Some(Versions::Any));
        assert_eq!(parse(b"", Comparison::Strong), Some(Versions::Listed(Vec::new())));
        for malformed in ["a", "\"a", "\"a\" \"b\"", "*, \"a\"", "w/\"a\"", "W/"] {
            assert_eq!(parse(malformed.as_bytes(), Comparison::Weak), None, "{malformed}");
        }
    }
}
