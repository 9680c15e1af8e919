//! A [`PartialContext`] as the value of a REST header or a gRPC metadata field.

use meridian_service::PartialContext;
use percent_encoding::percent_encode;

use super::merge_failure::{ESCAPED, part_of};

/// The response header and metadata field that reports a partial context.
pub const PARTIAL_CONTEXT: &str = "meridian-partial-context";

/// Writes `table=T; key=K; keys=N` in printable ASCII, with percent-encoding.
#[must_use]
pub fn encode_partial_context(report: &PartialContext) -> String {
    let [table, key] =
        [report.table.as_bytes(), &report.key].map(|bytes| percent_encode(bytes, ESCAPED));
    // The number comes last, because HTTP strips the spaces at the end of a key.
    format!("table={table}; key={key}; keys={}", report.keys)
}

/// Reverses [`encode_partial_context`], ignoring unknown parts.
#[must_use]
pub fn decode_partial_context(header: &str) -> Option<PartialContext> {
    let text = |name| part_of(header, name).map(|value| value.decode_utf8_lossy());
    let key: Vec<u8> = part_of(header, "key")?.collect();
    let mut report = PartialContext::new(&text("table")?, &key);
    report.keys = text("keys")?.parse().ok()?;
    Some(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_the_header() {
        let mut report = PartialContext::new("app.carts", b"a; keys=9%\xff ");
        report.keys = 3;
        let header = encode_partial_context(&report);
        assert_eq!(header, "table=app.carts; key=a%3B keys=9%25%FF ; keys=3");
        assert_eq!(decode_partial_context(&header), Some(report));
        assert_eq!(decode_partial_context(""), None);
    }
}
