//! Writes of one row, with and without an overlay.

use meridian_base::random::SplitMix64;
use meridian_crdt::typed::Operation;
use meridian_evaluator::{Evaluation, Settings, write_one_row};
use meridian_service::{Change, Expiry, Put, PutItem, Request, Shows};
use meridian_types::{Millis, RowKey};

use crate::model::random_step;
use crate::replica::{Group, Replica, key_command, key_commands};
use crate::{LEVEL, START, change, change_of, get, key, table, texts};

fn random_write(random: &mut SplitMix64, (name, family): (&str, usize), now: Millis) -> Request {
    let soon = now.plus(random.below(40));
    match random.below(40) {
        0 => change(name, [Operation::Clear]),
        1 => change(name, [Operation::Expire(Some(soon))]),
        choice if choice == 2 || choice < 16 && family == 0 => {
            let expiry = [Expiry::Never, Expiry::Keep, Expiry::TableDefault, Expiry::At(soon)]
                [random.index(4)];
            let value = Some(["7", "text", "1.5", "9223372036854775805"][random.index(4)].into());
            let item = PutItem { key: key(name), value, expiry, context: None, write_id: None };
            Request::Put(Put {
                table: table(),
                item,
                condition: None,
                consistency: LEVEL,
                with_context: false,
            })
        }
        choice => {
            let family = if choice > 35 { random.index(4) } else { family };
            let shows =
                [Shows::Nothing, Shows::Nothing, Shows::After, Shows::Before][random.index(4)];
            Request::Change(Change { shows, ..change_of(name, vec![random_step(random, family)]) })
        }
    }
}

#[test]
fn the_short_way_gives_the_same_replies_and_deltas() {
    let (replicas, random, name) = ([1, 2].map(Replica::new), &mut SplitMix64::new(1), table());
    let (mut unsent, mut short) = (Vec::<(usize, Group)>::new(), 0);
    for round in 0..6_000 {
        let (at, now, number) = (random.index(2), START.plus(10 * round as u64), round / 20);
        let request = random_write(random, (&number.to_string(), number % 4), now);
        let (program, mut settings) = ([request.clone()], Settings::new(&name, now));
        (settings.lane, settings.default_expiry) = (random.below(2), Some(now.plus(25)));
        replicas[at].now.set(now);
        replicas[at].with_source(|source| {
            let Some(done) = write_one_row(source, &settings, &key_commands(&program)) else {
                return;
            };
            let mut evaluation = Evaluation::new(source, settings);
            let expected =
                (evaluation.run_keys(&key_commands(&program)).unwrap(), evaluation.finish());
            assert_eq!(format!("{done:?}"), format!("{expected:?}"), "round {round}: {request:?}");
            short += 1;
        });
        unsent.extend(
            replicas[at].transact(|it| it.command(&key_command(&request))).map(|it| (1 - at, it.1)),
        );
        // Late delivery leaves siblings, and keys of several types.
        for (to, group) in unsent.extract_if(.., |_| random.below(3) == 0) {
            replicas[to].store.apply_group(&group, None, now).unwrap();
        }
    }
    assert!(short > 600, "{short}");
}

#[test]
fn increments_in_different_lanes_all_count_on_a_key_with_a_ttl() {
    let (replica, name) = (Replica::new(1), table());
    let row: RowKey = replica.run(&[change("n", [Operation::Add(1)])]).1.remove(0).0;
    replica.run(&[change("n", [Operation::Expire(Some(START.plus(1_000)))])]);
    let mut settings = Settings::new(&name, START);
    // The second does not see the first, as when it overtakes an undecided one.
    let deltas = [(0, 20), (1, 300)].map(|(lane, by)| {
        settings.lane = lane;
        replica.with_source(|source| {
            source.held_dots = lane;
            let mut evaluation = Evaluation::new(source, settings);
            evaluation.command(&key_command(&change("n", [Operation::Add(by)]))).unwrap();
            evaluation.finish().remove(0).delta
        })
    });
    for delta in &deltas {
        replica.store.apply(&row, delta, None, START).unwrap();
    }
    assert_eq!(texts(&replica.one(&get("n")).unwrap()), ["321"]);
}
