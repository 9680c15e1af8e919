//! What every two operations at the same time give. `docs/data-types.md` is the list: each cell of its
//! tables is run, so the page cannot say anything else than what happens.

use std::collections::BTreeSet;

use meridian_types::Millis;

use super::command::{IN_FIELD, NOW, run};
use super::laws::Mutation;
use super::replica::Replica;

const PAGE: &str = include_str!("../../../../../docs/data-types.md");

/// A table of the page: what was there, what one does, what another does a little later, and what
/// both then show.
struct Table {
    before: Vec<String>,
    columns: Vec<String>,
    rows: Vec<(String, Vec<String>)>,
}

fn cells(line: &str) -> Vec<String> {
    let inner = line.trim().trim_matches('|');
    inner.split('|').map(|cell| cell.trim().replace('`', "")).collect()
}

fn tables() -> Vec<Table> {
    let mut tables: Vec<Table> = Vec::new();
    let mut is_inside = false;
    for line in PAGE.lines() {
        if let Some(header) = line.strip_prefix("| after ") {
            let mut columns = cells(header);
            let before = columns.remove(0);
            let before = before.split(", ").filter(|it| *it != "nothing").map(str::to_owned);
            tables.push(Table { before: before.collect(), columns, rows: Vec::new() });
            is_inside = true;
        } else if !line.starts_with('|') {
            is_inside = false;
        } else if is_inside && !line.starts_with("|--") {
            let mut row = cells(line);
            let command = row.remove(0);
            tables.last_mut().unwrap().rows.push((command, row));
        }
    }
    tables
}

/// What both replicas show after two commands that did not know of each other.
fn together(before: &[String], one: &str, other: &str, broken: Option<Mutation>) -> String {
    let (mut here, mut there) = (Replica::upgraded(1), Replica::upgraded(2));
    (here.broken, there.broken) = (broken, broken);
    for command in before {
        run(&mut here, command, NOW).unwrap();
    }
    there.pull(&here, usize::MAX);
    let first = run(&mut here, one, NOW).unwrap();
    // A little later by the clock: of two last writers it is the last.
    there.advance();
    let second = run(&mut there, other, NOW).unwrap();
    let mut pulled = here.clone();
    pulled.pull(&there, usize::MAX);
    second.iter().for_each(|sent| here.apply(sent));
    first.iter().rev().for_each(|sent| there.apply(sent));
    let shown = here.timeline(NOW);
    assert_eq!(there.timeline(NOW), shown, "{one} and {other}, seen from the other side");
    assert_eq!(pulled.timeline(NOW), shown, "{one} and {other}, after a pull");
    shown
}

#[test]
fn the_page_says_what_every_two_operations_give() {
    let tables = tables();
    let mut wrong = Vec::new();
    let mut known = BTreeSet::new();
    for Table { before, columns, rows } in &tables {
        let commands: Vec<&String> = rows.iter().map(|(command, _)| command).collect();
        assert_eq!(
            commands,
            columns.iter().collect::<Vec<_>>(),
            "every operation with every other"
        );
        known.extend(commands.iter().map(|it| it.split(' ').next().unwrap().to_owned()));
        for (one, cells) in rows {
            let shown: Vec<String> =
                columns.iter().map(|other| together(before, one, other, None)).collect();
            if shown != *cells {
                wrong.push(format!("| `{one}` | {} |", shown.join(" | ")));
            }
        }
    }
    assert!(wrong.is_empty(), "these lines are otherwise:\n{}", wrong.join("\n"));
    let all = "DEL EXPIRE PERSIST SET INCRBY ASSIGN SWITCH GROW SADD SREM GADD ZADD ZINCRBY ZREM \
               PFADD HDEL HSET HINCRBY HSADD HSREM INCRBYFLOAT";
    let missing: Vec<&str> = all.split(' ').filter(|word| !known.contains(*word)).collect();
    assert!(missing.is_empty(), "the page does not speak of {missing:?}");
}

#[test]
fn a_field_holds_what_a_key_would() {
    let in_field = |command: &str| format!("{IN_FIELD}{command}");
    // A map has no place in a map, and a field ends with it.
    let fits = |command: &&String| !command.starts_with('H') && !command.contains("EX");
    let mut cells = 0;
    for Table { before, columns, rows } in &tables() {
        if !before.iter().all(|it| fits(&it)) {
            continue;
        }
        let before: Vec<String> = before.iter().map(|it| in_field(it)).collect();
        for (one, shown) in rows.iter().filter(|(one, _)| fits(&one)) {
            for (other, wanted) in columns.iter().zip(shown).filter(|(other, _)| fits(other)) {
                let shown = together(&before, &in_field(one), &in_field(other), None);
                let shown = shown.strip_prefix("f=").unwrap_or(&shown);
                assert_eq!(shown, wanted, "{one} and {other} in a field after {before:?}");
                cells += 1;
            }
        }
    }
    assert!(cells > 150, "{cells}");
}

#[test]
fn an_addition_that_is_not_written_loses_to_a_removal() {
    let shown = |broken| together(&["SADD a".to_owned()], "SADD a", "SREM a", broken);
    assert_eq!(shown(None), "a");
    assert_eq!(shown(Some(Mutation::AddOnlyWhatIsMissing)), "–");
}

#[test]
fn what_is_hidden_goes_with_what_is_shown() {
    let (mut here, mut there) = (Replica::upgraded(1), Replica::upgraded(2));
    run(&mut here, "SET 7", NOW).unwrap();
    run(&mut there, "SADD a", NOW).unwrap();
    here.pull(&there, usize::MAX);
    assert_eq!(here.text(NOW), "7");
    run(&mut here, "DEL", NOW).unwrap();
    assert_eq!(here.text(NOW), "–");
    there.pull(&here, usize::MAX);
    assert_eq!(there.text(NOW), "–");
}

#[test]
fn after_its_end_a_key_begins_anew() {
    let mut here = Replica::new(1);
    for command in ["SADD a", "EXPIRE 10"] {
        run(&mut here, command, NOW).unwrap();
    }
    assert_eq!(here.text(Millis(9)), "a until 10");
    assert_eq!(here.text(Millis(10)), "–");
    let mut there = here.clone().named(2);
    let first = run(&mut here, "SADD b", Millis(10)).unwrap();
    let second = run(&mut there, "SADD c", Millis(11)).unwrap();
    first.iter().for_each(|sent| there.apply(sent));
    second.iter().for_each(|sent| here.apply(sent));
    assert_eq!((here.text(Millis(12)), there.text(Millis(12))), ("b c".into(), "b c".into()));
}
