use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;

use super::forget::KEPT_REVOCATIONS;
use super::tests::{ann, hash, merged, role, token};
use super::*;
use crate::Author;
use crate::seen::KEPT_AUTHORS;

/// Makes a change in a process of its own, at second `step`.
fn change(
    directory: &mut Directory,
    step: u64,
    edit: impl FnOnce(&mut Directory) -> Result<(), UserError>,
) {
    directory.edit_as(&mut Author::new(step << 32), Millis(step * 1_000), edit).unwrap();
}

/// Adds and ends a token, a role and a user in each step.
fn age(directory: &mut Directory, steps: std::ops::Range<u64>) {
    for step in steps {
        let (name, granted) = (format!("user{step}"), role(&format!("read:ks{step}")));
        change(directory, step, |it| {
            it.add_token("ann", &token(step), "", (Millis(step), Some(Millis(step + 1))))?;
            it.grant("ann", granted.clone())?;
            it.revoke("ann", granted, step)?;
            it.create_user(&name)?;
            it.drop_user(&name, step)
        });
    }
}

#[test]
fn the_size_does_not_depend_on_the_past() {
    let mut directory = ann();
    age(&mut directory, 1_000..1_100);
    let bytes = directory.encode().len();
    age(&mut directory, 1_100..2_000);
    assert!(directory.encode().len() <= bytes, "{}", directory.encode());
    assert!(directory.clone().revoke_token(&token(1_998).id()).is_ok(), "a recent one is known");
}

#[test]
fn a_directory_whose_users_are_all_forgotten_is_still_in_use() {
    let mut directory = Directory::default();
    change(&mut directory, 1, |it| it.create_user("ann").and_then(|()| it.drop_user("ann", 1)));
    directory.users.clear();
    assert!(!Directory::decode(&directory.encode()).unwrap().is_unused());
}

#[test]
fn a_recent_revocation_wins_over_a_concurrent_grant() {
    let mut revoked = ann();
    change(&mut revoked, 1, |it| it.grant("ann", role("monitor")));
    let mut busy = revoked.clone();
    change(&mut revoked, 2, |it| it.revoke("ann", role("monitor"), 2));
    change(&mut busy, 3, |it| it.revoke("ann", role("monitor"), 3));
    change(&mut busy, 4, |it| it.grant("ann", role("monitor")));
    for step in 5..5 + 2 * KEPT_REVOCATIONS as u64 {
        change(&mut revoked, step, |it| {
            it.add_token("ann", &token(step), "", (Millis(0), None))?;
            it.revoke_token(&token(step).id())
        });
    }
    assert_eq!(merged(&busy, &revoked).users().next().unwrap().roles, [role("read:shop")]);
}

#[test]
fn an_import_keeps_both_sides_users_and_undoes_no_revocation() {
    let (mut own, mut foreign) = (ann(), ann());
    change(&mut foreign, 50, |it| it.create_user("old"));
    change(&mut own, 10, |it| it.create_user("kept"));
    change(&mut own, 11, |it| it.create_user("gone"));
    let backup = own.clone();
    change(&mut own, 12, |it| it.drop_user("gone", 12));
    age(&mut foreign, 500..500 + 2 * KEPT_AUTHORS as u64);

    let mut both = own.clone();
    both.import(foreign.clone()).unwrap();
    assert!(both.contains("kept") && both.contains("old"));

    age(&mut own, 100..100 + 2 * KEPT_AUTHORS as u64);
    let before = own.clone();
    assert_eq!(own.import(foreign), Err(UserError::ExportTooOld));
    own.import(backup).unwrap();
    assert!(own == before && own.contains("kept") && !own.encode().contains("gone"));
}

/// A backup, and a much later state in which one of its users is dropped and forgotten.
fn backup_and_present() -> (Directory, Directory) {
    let mut present = ann();
    change(&mut present, 10, |it| it.create_user("kept"));
    change(&mut present, 11, |it| it.create_user("gone"));
    let backup = present.clone();
    change(&mut present, 12, |it| it.drop_user("gone", 12));
    age(&mut present, 100..100 + 2 * KEPT_AUTHORS as u64);
    (backup, present)
}

#[test]
fn a_forgotten_revocation_holds_in_whichever_order_backups_are_restored() {
    let (old, new) = backup_and_present();
    let mut in_use = Directory::default();
    change(&mut in_use, 20, |it| it.create_user("local"));
    for (mut own, backups) in [
        (Directory::default(), [&old, &new]),
        (Directory::default(), [&new, &old]),
        (in_use, [&new, &old]),
    ] {
        let had_user = own.contains("local");
        for backup in backups {
            own.import(backup.clone()).unwrap();
        }
        assert!(own.contains("kept") && !own.contains("gone"));
        assert_eq!(own.contains("local"), had_user);
        assert_eq!(Directory::decode(&own.encode()), Ok(own));
    }
}

#[test]
fn a_cluster_that_began_as_a_copy_loses_no_user_to_an_import_in_either_direction() {
    let (mut copy, mut original) = backup_and_present();
    change(&mut copy, 20, |it| it.create_user("local"));
    change(&mut copy, 900, |it| it.create_user("recent"));
    assert_eq!(original.import(copy.clone()), Err(UserError::ExportTooOld));
    copy.import(original).unwrap();
    assert!(["kept", "local", "recent"].iter().all(|name| copy.contains(name)));
}

#[test]
fn version_3_is_read_and_written() {
    let fixture = include_str!("../../fixtures/users-3.json").trim_end();
    let directory = Directory::decode(fixture).unwrap();
    assert_eq!(directory.encode(), fixture);
    assert_eq!(directory.users().next().unwrap().roles, [role("monitor")]);
    assert!(Directory::decode(&fixture.replace(":1003}", ":1001}")).is_err());
}

/// The users and tokens. Each is created once, and has a number of its own.
fn credentials(directory: &Directory) -> BTreeSet<String> {
    let of_user = |(_, user): (_, &User)| {
        let tokens = user.tokens.keys().filter(|id| user.token(id).is_some()).cloned();
        Vec::from_iter(tokens.chain(user.creation.map(|it| format!("user {}", it.1))))
    };
    directory.live().flat_map(of_user).collect()
}

#[test]
fn copies_converge_and_no_stale_copy_brings_back_a_credential() {
    let mut random = SplitMix64::new(119);
    for _ in 0..12 {
        let mut copies = [ann(), ann(), ann()];
        let mut authors = [1, 2, 3].map(|it| Author::new(it << 32));
        // What each copy has seen end, and every state that a copy ever had.
        let (mut ended, mut history) = ([const { BTreeSet::new() }; 3], vec![ann()]);
        for unique in 2..400_u64 {
            let mut pick = |count| random.index(count);
            let (at, name, now) = (pick(3), ["ann", "bob", "cy"][pick(3)], Millis(pick(99) as u64));
            let (choice, known) = (pick(12), token(unique.saturating_sub(pick(10) as u64)));
            let edit = |it: &mut Directory| match choice {
                0 | 1 => it.create_user(name).and_then(|()| it.set_creation(name, now, unique)),
                2 => it.drop_user(name, unique),
                3 => it.set_password(name, Some(hash(unique)), now),
                4 => it.grant(name, role("monitor")),
                5 => it.revoke(name, role("monitor"), unique),
                6 | 7 => it.add_token(name, &token(unique), "", (now, Some(now.plus(30)))),
                _ => it.revoke_token(&known.id()),
            };
            let (other, before) = (copies[pick(3)].clone(), credentials(&copies[at]));
            let copy = &mut copies[at];
            // The copies start to use dots at different times.
            let _refused = match choice {
                9..=11 => {
                    copy.merge(if choice == 9 { &history[pick(history.len())] } else { &other });
                    Ok(())
                }
                _ if copy.has_dots() || unique > 40 * (at as u64 + 1) => {
                    copy.edit_as(&mut authors[at], now, edit)
                }
                _ => edit(copy),
            };
            let after = credentials(copy);
            assert!(after.is_disjoint(&ended[at]), "{:?} returned", &after & &ended[at]);
            ended[at].extend(&before - &after);
            assert_eq!(merged(copy, &other), merged(&other, copy));
            history.push(copy.clone());
        }
        let all = merged(&merged(&copies[0], &copies[1]), &copies[2]);
        assert!(copies.iter().all(|copy| credentials(&merged(copy, &all)) == credentials(&all)));
        assert!(history.iter().all(|old| credentials(&merged(&all, old)) == credentials(&all)));
        assert!(ended.iter().all(|it| credentials(&all).is_disjoint(it)));
        assert_eq!(Directory::decode(&all.encode()), Ok(all));
    }
}
