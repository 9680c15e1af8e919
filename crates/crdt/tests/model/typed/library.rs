//! Sets and counters beside those of the crate `crdts`, which have the same meaning and another
//! making: `Orswot`, an add-wins set, and `PNCounter`. States are merged here as rows and clocks are
//! pulled, after the same commands at the same places.

use crdts::{CmRDT, CvRDT, Orswot, PNCounter};

use super::command::{NOW, run};
use super::replica::Replica;
use crate::support::{Choices, HISTORIES};

#[derive(Clone)]
struct Pair {
    ours: Replica,
    members: Orswot<&'static str, usize>,
    count: PNCounter<usize>,
}

fn pairs() -> Vec<Pair> {
    let new = |node| Pair {
        ours: Replica::upgraded(node),
        members: Orswot::new(),
        count: PNCounter::new(),
    };
    (0..3).map(new).collect()
}

/// Runs random commands and merges, and compares after each.
fn beside(
    commands: &[&str],
    same: impl Fn(&mut Pair, usize, &str),
    shown: impl Fn(&Pair) -> String,
) {
    for seed in 0..HISTORIES / 10 {
        let c = &mut Choices::new(seed);
        let mut pairs = pairs();
        for _ in 0..20 {
            let (at, from) = (c.below(3), c.below(3));
            if c.chance(0.6) {
                let command = c.one_of(commands);
                run(&mut pairs[at].ours, command, NOW).unwrap();
                same(&mut pairs[at], at, command);
            } else if at != from {
                let peer = pairs[from].clone();
                pairs[at].ours.pull(&peer.ours, usize::MAX);
                pairs[at].members.merge(peer.members);
                pairs[at].count.merge(peer.count);
            }
            assert_eq!(pairs[at].ours.text(NOW), shown(&pairs[at]), "seed {seed}");
        }
    }
}

#[test]
fn a_set_shows_what_an_orswot_shows() {
    let same = |pair: &mut Pair, at: usize, command: &str| {
        let member = if command.ends_with('a') { "a" } else { "b" };
        let read = pair.members.read_ctx();
        let op = match command.starts_with("SADD") {
            true => pair.members.add(member, read.derive_add_ctx(at)),
            false => pair.members.rm(member, pair.members.contains(&member).derive_rm_ctx()),
        };
        pair.members.apply(op);
    };
    beside(&["SADD a", "SADD b", "SREM a", "SREM b"], same, |pair| {
        let mut members: Vec<&str> = pair.members.read().val.into_iter().collect();
        members.sort_unstable();
        if members.is_empty() { "–".to_owned() } else { members.join(" ") }
    });
}

#[test]
fn a_number_shows_what_a_pn_counter_shows() {
    let same = |pair: &mut Pair, at: usize, command: &str| {
        let op = match command {
            "INCRBY 1" => pair.count.inc(at),
            _ => pair.count.dec(at),
        };
        pair.count.apply(op);
    };
    beside(&["INCRBY 1", "INCRBY -1"], same, |pair| {
        let count = pair.count.read().to_string();
        // It knows no difference between nothing and a zero.
        if count == "0" && pair.ours.text(NOW) == "–" { "–".to_owned() } else { count }
    });
}
