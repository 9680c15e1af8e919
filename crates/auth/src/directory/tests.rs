use super::*;

/// Written by format version 1. Do not regenerate it.
const FIXTURE: &str = include_str!("../../fixtures/users-1.json");
const FIXTURE_TOKEN: &[u8] =
    b"mrd_db2cde07091cfbc7_6cd48a8619cefb1b4bbadb37ac5a8066370f10da9182f22c795f8e67c0ded314";

pub(super) fn role(text: &str) -> Role {
    text.parse().unwrap()
}

/// A distinct hash that costs nothing to make.
pub(super) fn hash(number: u64) -> PasswordHash {
    let digits = format!("{number:064x}");
    let text = format!(r#"{{"memory_kib":8,"passes":1,"salt":"{digits}","argon2id":"{digits}"}}"#);
    serde_json::from_str(&text).unwrap()
}

pub(super) fn token(id: u64) -> Token {
    Token::new(id, [7; 32])
}

pub(super) fn merged(left: &Directory, right: &Directory) -> Directory {
    let mut merged = left.clone();
    merged.merge(right);
    merged
}

pub(super) fn ann() -> Directory {
    let mut directory = Directory::default();
    directory.create_user("ann").unwrap();
    directory.set_password("ann", Some(hash(1)), Millis(100)).unwrap();
    directory.grant("ann", role("read:shop")).unwrap();
    directory.add_token("ann", &token(1), "ci", (Millis(100), Some(Millis(200)))).unwrap();
    directory
}

#[test]
fn merges_obey_the_lattice_laws() {
    let mut random = meridian_base::random::SplitMix64::new(38);
    for _ in 0..50 {
        let mut copies = [ann(), ann(), ann()];
        for unique in 2..40 {
            let mut pick = |count| random.index(count);
            let (name, granted) =
                (["ann", "bob"][pick(2)], role(["monitor", "read:shop"][pick(2)]));
            let (other, now) = (copies[pick(3)].clone(), Millis(pick(250) as u64));
            let copy = &mut copies[pick(3)];
            // A refused change leaves the copy as it was.
            let _refused = match pick(10) {
                0 => copy.create_user(name),
                1 => copy.drop_user(name, unique),
                2 => copy.set_password(name, Some(hash(unique)), now),
                3 => copy.grant(name, granted),
                4 => copy.revoke(name, granted, unique),
                5 => copy.add_token(name, &token(unique), "", (now, None)),
                6 => copy.revoke_token(&token(unique / 2).id()),
                7 => copy.create_user(name).and_then(|()| copy.set_creation(name, now, unique)),
                _ => {
                    copy.merge(&other);
                    Ok(())
                }
            };
            assert!(copies.iter().all(|copy| merged(copy, &ann()) == *copy), "changes only go up");
            let [a, b, c] = &copies;
            assert_eq!(merged(a, a), *a);
            assert_eq!(merged(a, b), merged(b, a));
            assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
        }
        assert_eq!(Directory::decode(&copies[0].encode()).as_ref(), Ok(&copies[0]));
    }
}

#[test]
fn a_revocation_wins_over_concurrent_changes() {
    let (mut revoked, mut busy) = (ann(), ann());
    revoked.revoke("ann", role("read:shop"), 1).unwrap();
    revoked.revoke_token(&token(1).id()).unwrap();
    revoked.set_password("ann", Some(hash(2)), Millis(0)).unwrap();
    busy.revoke("ann", role("read:shop"), 2).unwrap();
    busy.grant("ann", role("read:shop")).unwrap();
    busy.grant("ann", role("monitor")).unwrap();
    let mut both = merged(&busy, &revoked);
    assert_eq!(both.users().next().unwrap().roles, [role("monitor")]);
    assert!(both.login_with_token(&token(1)).is_none());
    assert_eq!(both.password_of("ann"), Some(hash(2)), "even if the clock went back");

    both.grant("ann", role("read:shop")).unwrap();
    assert_eq!(merged(&revoked, &both).users().next().unwrap().roles.len(), 2);

    revoked.drop_user("ann", 3).unwrap();
    assert_eq!(merged(&both, &revoked).users().count(), 0);
    assert!(!revoked.is_unused());
    revoked.create_user("ann").unwrap();
    let again = merged(&both, &revoked).users().next().unwrap();
    assert!(!again.has_password && again.roles.is_empty(), "a new user inherits nothing");
}

#[test]
fn a_login_follows_roles_and_ends_with_its_credential() {
    let mut directory = ann();
    let by_password = directory.login_with_password("ann", hash(1)).unwrap();
    let by_token = directory.login_with_token(&token(1)).unwrap();
    assert!(directory.login_with_token(&Token::new(1, [8; 32])).is_none());
    assert!(!by_token.has_expired(|| Millis(199)) && by_token.has_expired(|| Millis(200)));
    directory.grant("ann", role("monitor")).unwrap();
    assert!(!by_password.allows(Permission::Monitor));
    assert!(directory.renew(&by_password).unwrap().allows(Permission::Monitor));
    directory.set_password("ann", Some(hash(2)), Millis(150)).unwrap();
    assert!(directory.renew(&by_password).is_none() && directory.renew(&by_token).is_some());
    directory.revoke_token(&token(1).id()).unwrap();
    assert!(directory.renew(&by_token).is_none());
}

#[test]
fn the_first_format_is_read_and_written() {
    let directory = Directory::decode(FIXTURE).unwrap();
    assert_eq!(directory.encode(), FIXTURE.trim_end());
    assert!(directory.password_of("ann").unwrap().verify(b"correct horse"));
    let token = Token::parse(FIXTURE_TOKEN).unwrap();
    assert_eq!(directory.login_with_token(&token).unwrap().user(), "ann");
    let users: Vec<_> = directory.users().map(|user| (user.name, user.roles)).collect();
    assert_eq!(users, [("ann".to_owned(), vec![role("write:shop.carts")])]);
}

#[test]
fn damaged_and_later_encodings_are_refused() {
    for (old, new) in [
        ("\"version\":1", "\"version\":4"),
        ("\"passes\":2", "\"passes\":2000"),
        ("\"passes\":2", "\"passes\":2,\"locked\":true"),
        ("write:shop", "own:shop"),
        ("\"ann\"", "\"default\""),
        ("\"ci\"", "\"\\u001b\""),
        ("}}}", "}}"),
    ] {
        assert!(Directory::decode(&FIXTURE.replacen(old, new, 1)).is_err(), "{new}");
    }
}

#[test]
fn limits_need_version_2_and_the_later_change_wins() {
    let fixture = include_str!("../../fixtures/users-2.json").trim_end();
    let mut earlier = Directory::default();
    earlier.create_user("ann").unwrap();
    assert!(earlier.encode().starts_with(r#"{"version":1,"#));
    earlier.set_limits("ann", Some(500), Some(4_096), Millis(7)).unwrap();
    let mut later = earlier.clone();
    later.set_limits("ann", Some(100), None, Millis(0)).unwrap();
    assert_eq!(merged(&earlier, &later).encode(), fixture);
    assert_eq!(Directory::decode(fixture), Ok(merged(&later, &earlier)));
}

#[test]
fn the_later_of_two_creations_wins_whole() {
    let fixture = include_str!("../../fixtures/users-2-creation.json").trim_end();
    let (later, mut earlier) = (Directory::decode(fixture).unwrap(), ann());
    earlier.set_creation("ann", Millis(7), 2).unwrap();
    for other in [earlier, ann()] {
        assert_eq!(merged(&other, &later).encode(), fixture);
        assert_eq!(merged(&later, &other), later);
    }
}
