//! Keys that are hard to back up: they span pages, exceed limits or cannot be written twice.

use anyhow::Result;
use bytes::Bytes;
use meridian_client::operations::ImportRowsRequest;
use meridian_client::{
    Change, Client, ConsistencyLevel, Element, KeyPart, Kind, Millis, Operation, ReadKey, Shows,
    Step,
};
use meridian_wire::records::{Record, to_base64};

/// More than the rows of one page.
const MEMBERS: usize = 2_300;
const DEADLINE: Millis = Millis(4_102_444_800_000);
const TOTAL: u64 = 3 * u32::MAX as u64 + 5;
/// More than a client may write.
const SIBLINGS: usize = 130;
const REGISTERS: usize = 8;

fn member(number: usize) -> Bytes {
    format!("m{number:05}").into()
}

fn largest_value() -> Bytes {
    (0..8 << 20).map(|at: u32| at.to_le_bytes()[1]).collect()
}

async fn change(client: &Client, key: &'static str, steps: Vec<Step>) -> Result<()> {
    let change = Change {
        table: "rf2.typed".parse()?,
        key: key.into(),
        kind: None,
        replaces: false,
        condition: None,
        steps,
        pop: None,
        shows: Shows::Nothing,
        consistency: ConsistencyLevel::All,
        write_id: None,
    };
    client.change(change).await?;
    Ok(())
}

/// Only concurrent writes or an import can produce these siblings.
async fn import(client: &Client, table: &str, records: impl Iterator<Item = Record>) -> Result<()> {
    let mut bytes = Vec::new();
    records.for_each(|record| record.encode(&mut bytes));
    let request = ImportRowsRequest {
        table: table.to_owned(),
        table_id: client.describe_table(table.parse()?).await?.def.id.0,
        consistency: "ALL".to_owned(),
        records: to_base64(&bytes),
        ..ImportRowsRequest::default()
    };
    client.admin(&request).await?;
    Ok(())
}

pub(crate) async fn write(client: &Client) -> Result<()> {
    let field = |name: &'static str, operation| Step::of_field(name.into(), operation);
    // The page ends inside a field that holds a set, and whose deleted members must stay masked.
    let inserts = |range: std::ops::Range<usize>| {
        range.map(move |number| field("", Operation::Insert(member(number))))
    };
    change(client, "map", inserts(MEMBERS..MEMBERS + 20).collect()).await?;
    change(client, "map", vec![field("", Operation::Clear)]).await?;
    let others = [
        field("count", Operation::Grow(2)),
        field("set", Operation::InsertForGood(member(0))),
        field("text", Operation::Add(-3)),
        Step::new(Operation::Expire(Some(DEADLINE))),
    ];
    change(client, "map", inserts(0..MEMBERS).chain(others).collect()).await?;
    let grow = [u32::MAX, u32::MAX, u32::MAX, 5].map(|by| Step::new(Operation::Grow(by)));
    change(client, "total", grow.to_vec()).await?;
    change(client, "zero", vec![Step::new(Operation::Grow(0))]).await?;
    change(client, "float", vec![Step::new(Operation::AddFloat(0.1)); 3]).await?;

    let version = |number: usize| Record {
        key: format!("register-{}", number / 3).into(),
        subkey: vec![Kind::MvRegister as u8].into(),
        expires: Some(DEADLINE),
        value: member(number % 3),
    };
    import(client, "rf2.typed", (0..3 * REGISTERS).map(version)).await?;
    let sibling = |n| Record { key: "many".into(), value: member(n), ..Record::default() };
    import(client, "rf2.siblings", (0..SIBLINGS).map(sibling)).await?;
    client.table("new.lww")?.put("largest", largest_value()).await?;
    Ok(())
}

pub(super) async fn check_typed(client: &Client, name: &str) -> Result<()> {
    let table = client.table(name)?;
    let elements = async |key: &str| -> Result<Vec<Element>> {
        let found = table.key(key.to_owned()).elements().await?;
        Ok(found.into_iter().map(|it| it.element).collect())
    };
    let value = |text: &str| Element::Value(text.to_owned().into());
    let mut map: Vec<_> = (0..MEMBERS).map(|number| Element::Member(member(number))).collect();
    map.extend([Element::Member(member(0)), value("-3"), value("2")]);
    assert!(elements("map").await? == map, "the map differs");
    assert_eq!(elements("total").await?, [value(&TOTAL.to_string())]);
    assert_eq!(elements("zero").await?, [value("0")]);
    assert_eq!(elements("float").await?, [value("0.3")]);
    for number in 0..REGISTERS {
        let mut found = elements(&format!("register-{number}")).await?;
        if let [Element::Versions(versions)] = &mut found[..] {
            versions.sort();
        }
        assert_eq!(found, [Element::Versions((0..3).map(member).collect())]);
    }
    for (key, kind, expires) in [
        ("map", Kind::Map, Some(DEADLINE)),
        ("register-0", Kind::MvRegister, Some(DEADLINE)),
        ("total", Kind::GCounter, None),
    ] {
        let (table, consistency) = (name.parse()?, ConsistencyLevel::All);
        let read =
            ReadKey { table, key: key.into(), field: None, part: KeyPart::Kind, consistency };
        let found = client.read_key(read).await?;
        assert_eq!((found.kind, found.expires), (Some(kind), expires), "{key}");
    }
    Ok(())
}

pub(crate) async fn check(client: &Client) -> Result<()> {
    check_typed(client, "rf2.typed").await?;
    let siblings = client.table("rf2.siblings")?.get("many").await?.values;
    let mut siblings: Vec<_> = siblings.into_iter().map(|it| it.value).collect();
    siblings.sort();
    assert_eq!(siblings, (0..SIBLINGS).map(member).collect::<Vec<_>>());
    let largest = client.table("new.lww")?.get("largest").await?.values;
    assert!(largest.len() == 1 && largest[0].value == largest_value(), "the largest value differs");
    Ok(())
}
