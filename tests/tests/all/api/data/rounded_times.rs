//! Puts whose sort keys have times within one millisecond.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use meridian_client::{Condition, ItemWrite, SortKey, SortKeyRange, Table};

fn at(micros: u64) -> SortKey {
    SortKey::of(UNIX_EPOCH + Duration::from_micros(micros)).with("ann")
}

pub(super) async fn replace_no_other_item(table: &Table) -> Result<()> {
    let (room, put) = (table.partition("times"), |micros| ItemWrite::put(at(micros), "other"));
    let values = async || -> Result<Vec<_>> {
        let items = room.range(SortKeyRange::all()).fetch().await?.items;
        Ok(items.into_iter().map(|it| it.values[0].value.clone()).collect())
    };
    room.put(at(7_001), "first").await?;
    for refusal in [
        room.put(at(7_002), "other").await.unwrap_err(),
        room.write([put(8_001), put(8_002)]).await.unwrap_err(),
        room.write([8_001, 8_000].map(|it| put(it).condition(Condition::Absent)))
            .await
            .unwrap_err(),
        table.atomic_batch().item(table, "times", put(7_003)).commit().await.unwrap_err(),
    ] {
        assert!(refusal.to_string().contains("whole milliseconds"), "{refusal}");
    }
    assert_eq!(values().await?, ["first"]);

    assert!(room.write([put(7_001).condition(Condition::Present)]).await?.applied);
    assert_eq!(values().await?, ["other"]);
    room.put(at(7_000), "by name").await?;
    assert_eq!(values().await?, ["by name"]);

    // The context of a read names the item that it replaces.
    let seen = room.get(at(7_001)).await?.and_then(|it| it.context);
    for is_current in [true, false] {
        assert_eq!(room.write([put(7_001).context(seen.clone())]).await?.applied, is_current);
    }
    Ok(())
}
