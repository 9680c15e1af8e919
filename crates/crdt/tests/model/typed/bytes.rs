//! The bytes of typed rows, as `docs/formats/typed-rows.md` shows them.

use meridian_crdt::typed::Cell;
use meridian_crdt::{Dot, Entry};
use meridian_types::Hlc;

use super::command::{NOW, run};
use super::replica::Replica;
use crate::support::life;

/// Place and value of each row that a command writes, in hex.
fn written(commands: &[&str]) -> Vec<(String, String)> {
    written_by(Replica::new(1), commands)
}

fn written_by(mut replica: Replica, commands: &[&str]) -> Vec<(String, String)> {
    let mut sent = Vec::new();
    for command in commands {
        sent = run(&mut replica, command, NOW).unwrap();
    }
    let row = |sent: &super::replica::Sent| {
        let value = sent.delta.entry.value.as_ref().map_or("marker".to_owned(), hex::encode);
        (hex::encode(&sent.subkey), value)
    };
    sent.iter().map(row).collect()
}

#[test]
fn golden_bytes() {
    let examples: &[(&[&str], &str, &str)] = &[
        (&["SET hi"], "01", "116869"),
        (
            &["SET 5", "INCRBY 2"],
            "01",
            "d1000000000000000101b0416fd02161f27e010101b0416fd02161f27e020200000035",
        ),
        (
            &["SET 5", "INCRBY 2", "DEL"],
            "01",
            "e1000000000000000101b0416fd02161f27e010101b0416fd02161f27e0202000200",
        ),
        (
            &["HINCRBY f 1", "DEL", "HINCRBY f 2"],
            "07016601",
            "82010101b0416fd02161f27e0302000000d6130a1ef13303fc",
        ),
        (&["SADD ab"], "056162", ""),
        (&["SADD ab", "SREM ab"], "056162", "marker"),
        (&["HSET f hi"], "07016601", "116869"),
        (&["HSADD f x"], "0701660578", ""),
        (&["ZADD 1.5 a"], "0861", "113ff8000000000000"),
        (&["SADD a", "EXPIRE 300"], "", "11ac02"),
        (&["SADD a", "DEL"], "", "210101b0416fd02161f27e010000"),
    ];
    let mut wrong = Vec::new();
    for (commands, subkey, value) in examples {
        let rows = written(commands);
        if rows != [((*subkey).to_owned(), (*value).to_owned())] {
            wrong.push(format!("{commands:?}: {rows:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn cells_of_versions_1_and_2_are_read() {
    for (value, shown) in [
        ("116869", Some("hi")),
        ("d1 0000000000000001 ACTOR01 01 ACTOR02 02000000 35", Some("7")),
        ("e1 0000000000000001 ACTOR01 01 ACTOR02 02000200", None),
        ("82 01 01 ACTOR03 02000000 d6130a1ef13303fc", Some("2")),
    ] {
        let value = value.replace(' ', "").replace("ACTOR", "01b0416fd02161f27e");
        let (dot, value) = (Dot::new(life(1, 0), 3), Some(hex::decode(value).unwrap().into()));
        let cell = Cell::of([&Entry { dot, stamp: Hlc(3), expires: None, value }]).unwrap();
        assert_eq!(cell.value().as_deref(), shown.map(str::as_bytes));
    }
}

#[test]
fn golden_bytes_of_version_3_cells() {
    let examples: &[(&[&str], &str)] = &[
        (&["SET hi"], "116869"),
        (
            &["SET 5", "INCRBY 2"],
            "53 0000000000000001 ACTOR01 00 0100 01 ACTOR02 00 0000 01 020104 00 35",
        ),
        (&["INCRBYFLOAT -0.5", "DEL"], "03 00 0100 01 ACTOR01 00 0141ffff8fbbbad6adf00d 00 00"),
        (&["SET 5", "DEL"], "03 00 0101 ACTOR010000 00 00"),
    ];
    for (commands, value) in examples {
        let value = value.replace(' ', "").replace("ACTOR", "01b0416fd02161f27e");
        assert_eq!(written_by(Replica::upgraded(1), commands), [("01".to_owned(), value)]);
    }
}

/// Which register an item goes to is as fixed as the bytes.
#[test]
fn a_sketch_is_packed() {
    let rows = written(&["PFADD a"]);
    let [(subkey, value)] = &rows[..] else { panic!("one row: {rows:?}") };
    assert_eq!((subkey.as_str(), value.len()), ("090e", 2 * 193));
    assert_eq!((value.find('1'), value.rfind('1')), (Some(1), Some(49)));
    assert_eq!(value.matches('0').count(), value.len() - 2);
}
