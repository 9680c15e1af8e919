//! Exports a list of keys.

use futures::future::try_join_all;
use meridian_service::RequestError;
use meridian_wire::operations::{ExportRowsRequest, ExportRowsResponse};
use meridian_wire::records::{MAX_EXPORTED_KEYS, SINCE, from_base64, to_base64};

use super::cursor::Cursor;
use super::invalid;
use super::range::{AT_ONCE, RangeReader};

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
            let (key, since) =
                key.split_once(SINCE).map_or((&**key, None), |it| (it.0, Some(it.1)));
            let bytes = |text| from_base64(text).ok_or_else(|| invalid("keys", "not base64"));
            reads.push(reader.export_key(
                bytes(key)?,
                since.map(bytes).transpose()?,
                within.take(),
            ));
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

fn decode(cursor: &str) -> Option<(usize, Option<Cursor>)> {
    let (done, within) = if cursor.is_empty() { ("0", "") } else { cursor.split_once(':')? };
    Some((done.parse().ok()?, if within.is_empty() { None } else { Some(Cursor::decode(within)?) }))
}
