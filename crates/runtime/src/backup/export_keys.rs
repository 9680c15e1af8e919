//! Exports a list of keys.

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_service::RequestError;
use meridian_wire::operations::{ExportRowsRequest, ExportRowsResponse};
use meridian_wire::records::{MAX_EXPORTED_KEYS, SINCE, from_base64, to_base64};

use super::cursor::Cursor;
use super::previous::Previous;
use super::range::{AT_ONCE, RangeReader};
use crate::env::invalid;

/// The cursor is the number of finished keys, a colon, and any position within the next one.
pub(super) async fn export_keys(
    reader: &RangeReader<'_>,
    ExportRowsRequest { keys_base64: keys, cursor, .. }: &ExportRowsRequest,
    is_full: &(dyn Fn(&[u8]) -> bool + Sync),
) -> Result<ExportRowsResponse, RequestError> {
    if keys.len() > MAX_EXPORTED_KEYS {
        return Err(invalid("keys", format!("at most {MAX_EXPORTED_KEYS} are allowed")));
    }
    let position = decode(cursor).filter(|(done, _)| *done < keys.len());
    let (mut done, mut within) =
        position.ok_or_else(|| invalid("cursor", "use the previous response's cursor"))?;
    let (mut records, mut at_once) = (Vec::new(), 1);
    while done < keys.len() {
        let mut reads = Vec::new();
        for key in keys[done..].iter().take(at_once) {
            let (key, previous) = decode_name(key).ok_or_else(|| invalid("keys", "not base64"))?;
            reads.push(reader.export_key(key, previous, within.take()));
        }
        // The reads behind a large key are wasted, so their number grows only while keys are small.
        at_once = AT_ONCE.min(2 * at_once);
        for (page, next) in try_join_all(reads).await? {
            records.extend(page);
            (done, within) = (done + usize::from(next.is_none()), next);
            if done < keys.len() && (within.is_some() || is_full(&records)) {
                let cursor =
                    format!("{done}:{}", within.as_ref().map(Cursor::encode).unwrap_or_default());
                return Ok(ExportRowsResponse { records: to_base64(&records), cursor });
            }
        }
    }
    Ok(ExportRowsResponse { records: to_base64(&records), cursor: String::new() })
}

fn decode_name(name: &str) -> Option<(Bytes, Option<Previous>)> {
    let Some((key, rest)) = name.split_once(SINCE) else { return Some((from_base64(name)?, None)) };
    let (clock, head) = rest.split_once(SINCE).unwrap_or((rest, ""));
    let previous = Previous::new(from_base64(clock)?, from_base64(head)?);
    Some((from_base64(key)?, Some(previous)))
}

fn decode(cursor: &str) -> Option<(usize, Option<Cursor>)> {
    let (done, within) = if cursor.is_empty() { ("0", "") } else { cursor.split_once(':')? };
    Some((done.parse().ok()?, if within.is_empty() { None } else { Some(Cursor::decode(within)?) }))
}
