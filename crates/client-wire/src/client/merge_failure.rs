//! A [`MergeFailure`] as the value of a REST header or a gRPC metadata field.

use meridian_service::MergeFailure;
use percent_encoding::{AsciiSet, CONTROLS, PercentDecode, percent_decode_str, percent_encode};

/// The response header and metadata field that reports a failed merge.
pub const MERGE_FAULT: &str = "meridian-merge-fault";

pub(super) const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b';');

/// Writes `function=F; keys=N; key=K; reason=R` in printable ASCII, with percent-encoding.
#[must_use]
pub fn encode_merge_failure(failure: &MergeFailure) -> String {
    let [function, key, reason] =
        [failure.function.as_bytes(), &failure.key, failure.reason.trim_end().as_bytes()]
            .map(|bytes| percent_encode(bytes, ESCAPED));
    format!("function={function}; keys={}; key={key}; reason={reason}", failure.keys)
}

/// Reverses [`encode_merge_failure`], ignoring unknown parts.
#[must_use]
pub fn decode_merge_failure(header: &str) -> Option<MergeFailure> {
    let text = |name| part_of(header, name).map(|value| value.decode_utf8_lossy());
    let key: Vec<u8> = part_of(header, "key")?.collect();
    let mut failure = MergeFailure::new(&text("function")?, &key, &text("reason")?);
    failure.keys = text("keys")?.parse().ok()?;
    Some(failure)
}

/// The value of `name` in a header of the form `name=value; name=value`.
pub(super) fn part_of<'a>(header: &'a str, name: &str) -> Option<PercentDecode<'a>> {
    let value = header.split("; ").find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    value.map(percent_decode_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_and_reason_make_a_short_printable_header() {
        let plain = MergeFailure::new("cart", b"ann", "not an array");
        let header = "function=cart; keys=1; key=ann; reason=not an array";
        assert_eq!(encode_merge_failure(&plain), header);

        let reason = format!("a\r\nSet-Cookie: b; key=c %41 {}", "€".repeat(1_000));
        let mut failure = MergeFailure::new("cart", &[0xff; 1_000], &reason);
        failure.keys = 7;
        let header = encode_merge_failure(&failure);
        assert!(header.len() < 2_500 && header.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        assert_eq!(decode_merge_failure(&header), Some(failure));
    }
}
