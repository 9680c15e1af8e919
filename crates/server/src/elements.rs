//! The limit on the elements of a request, which is checked before the request is decoded. A limit
//! on bytes is not enough, because a decoded element is many times larger than the shortest encoding.

use crate::access::http::Refusal;
use crate::{DoorLimits, codes};

/// More JSON values than one write of a batch can have.
const PER_KEY: usize = 12;
/// Enough for the lists of admin requests.
pub(crate) const BASE: usize = 1 << 16;

/// The most JSON values, or elements of protobuf repeated fields, in one request.
pub(crate) fn limit(limits: &DoorLimits) -> usize {
    limits.data.batch_keys.saturating_mul(PER_KEY).saturating_add(BASE)
}

pub(crate) fn too_many(limit: usize) -> Refusal {
    Refusal::Door(codes::TOO_LARGE, format!("the request has more than {limit} elements; split it"))
}

/// Refuses a JSON text with too many values. Each nested value follows a bracket or a comma.
pub(crate) fn check_json(text: &[u8], limit: usize) -> Result<(), Refusal> {
    if text.len() <= limit {
        return Ok(());
    }
    let (mut bytes, mut is_in_string, mut count) = (text.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => _ = bytes.next(),
            b'[' | b'{' | b',' if !is_in_string && count == limit => return Err(too_many(limit)),
            b'[' | b'{' | b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check_json;

    #[test]
    fn only_values_outside_strings_count() {
        let text = br#"{"keys": ["a,b,[{", "\",,,", "\\", {"base64": ""}]}"#;
        assert!(check_json(text, 6).is_ok() && check_json(text, 5).is_err());
    }
}
