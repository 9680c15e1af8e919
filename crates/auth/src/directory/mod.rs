//! All users with their passwords, roles and tokens. `docs/formats/users.md` describes the encoding.

use std::collections::BTreeMap;

use meridian_types::Millis;
use serde::{Deserialize, Serialize};

use crate::revocable::{Merge, Revocable, Sides};
use crate::secret::Digest;
use crate::seen::Seen;
use crate::{PasswordHash, Permission, RateLimits, Role, Token, UserError};

/// The name under which clients log in with the node's single password.
pub const DEFAULT_USER: &str = "default";

/// Version 2 adds rate limits and creation ids, and version 3 dots. A directory without them stays
/// readable by older releases.
const VERSION: u32 = 3;
const MAX_NAME_BYTES: usize = 64;
const MAX_LABEL_BYTES: usize = 128;

/// The users of a cluster. Any node may change its copy, and copies can be merged in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    users: Users,
    seen: Seen,
}

type Users = BTreeMap<String, Revocable<User>>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded<U> {
    version: u32,
    users: U,
    #[serde(default, skip_serializing_if = "Seen::is_empty")]
    seen: Seen,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    /// The time of the last password change, raised above that of the password it replaced.
    password_version: u64,
    password: Option<PasswordHash>,
    roles: BTreeMap<Role, Revocable<Granted>>,
    tokens: BTreeMap<String, Revocable<StoredToken>>,
    /// With a version like that of the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limits: Option<(u64, RateLimits)>,
    /// The time of creation and a random number, which tell two users of one name apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    creation: Option<(u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Granted {}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredToken {
    blake3: Digest,
    label: String,
    created_ms: u64,
    expires_ms: Option<u64>,
}

impl Merge for User {
    fn rank(&self) -> Option<(u64, u64)> {
        self.creation
    }

    fn merge(&mut self, other: &Self, sides: Sides<'_>) {
        // The credentials of one user must not get the roles of another.
        if self.creation != other.creation {
            if self.creation < other.creation {
                self.clone_from(other);
            }
            return;
        }
        (self.password_version, self.password) =
            (self.password_version, self.password).max((other.password_version, other.password));
        self.limits = self.limits.max(other.limits);
        Merge::merge(&mut self.roles, &other.roles, sides);
        Merge::merge(&mut self.tokens, &other.tokens, sides);
    }
}

impl Merge for Granted {
    fn merge(&mut self, _: &Self, _: Sides<'_>) {}
}

impl Merge for StoredToken {
    fn merge(&mut self, other: &Self, _: Sides<'_>) {
        if *other > *self {
            self.clone_from(other);
        }
    }
}

impl User {
    fn limits(&self) -> RateLimits {
        self.limits.unwrap_or_default().1
    }

    fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.iter().filter(|(_, entry)| entry.value.is_some()).map(|(role, _)| role)
    }

    fn token(&self, id: &str) -> Option<&StoredToken> {
        self.tokens.get(id)?.value.as_ref()
    }
}

/// A user without its secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserInfo {
    /// The name.
    pub name: String,
    /// Whether the user can log in with a password.
    pub has_password: bool,
    /// The roles.
    pub roles: Vec<Role>,
    /// The tokens that are not revoked.
    pub tokens: Vec<TokenInfo>,
    /// The rate limits.
    pub limits: RateLimits,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenInfo {
    /// See [`Token::id`].
    pub id: String,
    /// What the token is for.
    pub label: String,
    /// When it was created.
    pub created: Millis,
    /// When it stops working.
    pub expires: Option<Millis>,
}

/// A user who has shown a credential, with the roles that it had then.
#[derive(Clone, Debug)]
pub struct Login {
    user: String,
    credential: Credential,
    limits: RateLimits,
    roles: Vec<Role>,
    expires: Option<Millis>,
}

#[derive(Clone, Debug)]
enum Credential {
    Password(PasswordHash),
    Token(String, Digest),
}

impl Login {
    /// The user's name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The user's rate limits.
    #[must_use]
    pub const fn limits(&self) -> RateLimits {
        self.limits
    }

    /// The id of the token, if one was shown.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        match &self.credential {
            Credential::Password(_) => None,
            Credential::Token(id, _) => Some(id),
        }
    }

    /// Whether the credential has expired. `now` is called only if it can expire.
    pub fn has_expired(&self, now: impl FnOnce() -> Millis) -> bool {
        self.expires.is_some_and(|at| at <= now())
    }

    /// Whether a role of the user includes the permission.
    #[must_use]
    pub fn allows(&self, permission: Permission<'_>) -> bool {
        permission == Permission::Login || self.roles.iter().any(|role| role.allows(permission))
    }
}

/// Encoding and merging.
impl Directory {
    /// Whether no user has ever been created. Dropping all users does not restore this state.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.users.is_empty() && self.seen.is_empty()
    }

    /// Whether the encoding is one that 0.1.1 cannot read.
    #[must_use]
    pub fn needs_version_2(&self) -> bool {
        self.live().any(|(_, user)| user.limits.is_some() || user.creation.is_some())
    }

    /// Adds the changes that only `other` has.
    pub fn merge(&mut self, other: &Self) {
        Merge::merge(
            &mut self.users,
            &other.users,
            Sides { ours: &self.seen, theirs: &other.seen },
        );
        self.seen.merge(&other.seen);
    }

    /// The canonical encoding, including hashes. It is empty for an unused directory.
    #[must_use]
    pub fn encode(&self) -> String {
        if self.is_unused() {
            return String::new();
        }
        let version = if self.has_dots() { VERSION } else { 1 + u32::from(self.needs_version_2()) };
        let encoded = Encoded { version, users: &self.users, seen: self.seen.clone() };
        // Serialization fails only for map keys that are not strings.
        serde_json::to_string(&encoded).unwrap_or_default()
    }

    /// A fingerprint of an encoding, by which nodes compare their copies.
    #[must_use]
    pub fn digest(encoded: &str) -> String {
        blake3::hash(encoded.as_bytes()).to_string()
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Errors
    /// The text is damaged or has an unknown version.
    pub fn decode(text: &str) -> Result<Self, UserError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        if text.is_empty() {
            return Ok(Self::default());
        }
        // The parser's message could quote a hash.
        let damaged = |why: serde_json::Error| {
            UserError::Encoding(format!("invalid content at column {}", why.column()))
        };
        let Header { version } = serde_json::from_str(text).map_err(damaged)?;
        if !(1..=VERSION).contains(&version) {
            return Err(UserError::Encoding(format!("unknown format version {version}")));
        }
        let Encoded::<Users> { users, seen, .. } = serde_json::from_str(text).map_err(damaged)?;
        users.keys().try_for_each(|name| check_name(name))?;
        let mut directory = Self { users, seen };
        if !directory.dots().into_iter().all(|dot| directory.seen.covers(dot)) {
            return Err(UserError::Encoding("a change is missing from `seen`".to_owned()));
        }
        // Removes the entries that say nothing, as a merge would.
        forget::edit_histories(&mut directory.users, |_, _| {});
        for (name, user) in directory.live() {
            if user.password.is_some_and(|hash| !hash.is_affordable()) {
                return Err(UserError::Encoding(format!("the hash of `{name}` is too costly")));
            }
            for (id, entry) in &user.tokens {
                check_label(id)?;
                entry.value.iter().try_for_each(|token| check_label(&token.label))?;
            }
        }
        Ok(directory)
    }
}

/// Lookups.
impl Directory {
    fn live(&self) -> impl Iterator<Item = (&String, &User)> {
        self.users.iter().filter_map(|(name, entry)| Some((name, entry.value.as_ref()?)))
    }

    fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)?.value.as_ref()
    }

    /// Whether a user exists.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.user(name).is_some()
    }

    /// All users, by name.
    pub fn users(&self) -> impl Iterator<Item = UserInfo> {
        let token = |(id, entry): (&String, &Revocable<StoredToken>)| {
            let StoredToken { label, created_ms, expires_ms, .. } = entry.value.clone()?;
            let (created, expires) = (Millis(created_ms), expires_ms.map(Millis));
            Some(TokenInfo { id: id.clone(), label, created, expires })
        };
        self.live().map(move |(name, user)| UserInfo {
            name: name.clone(),
            has_password: user.password.is_some(),
            roles: user.roles().cloned().collect(),
            tokens: user.tokens.iter().filter_map(token).collect(),
            limits: user.limits(),
        })
    }

    /// Whether some user has a password and administers the whole cluster.
    #[must_use]
    pub fn has_admin(&self) -> bool {
        let is_admin = |role: &Role| role.allows(Permission::CLUSTER_ADMIN);
        self.live().any(|(_, user)| user.password.is_some() && user.roles().any(is_admin))
    }

    /// The hash of a user's password.
    #[must_use]
    pub fn password_of(&self, name: &str) -> Option<PasswordHash> {
        self.user(name)?.password
    }

    /// Logs in a user whose password matched `verified`, unless the password has changed since.
    #[must_use]
    pub fn login_with_password(&self, name: &str, verified: PasswordHash) -> Option<Login> {
        self.login(name, Credential::Password(verified))
    }

    /// Logs in the owner of a token. The caller checks [`Login::has_expired`].
    #[must_use]
    pub fn login_with_token(&self, token: &Token) -> Option<Login> {
        let id = token.id();
        let (name, _) = self.live().find(|(_, user)| user.tokens.contains_key(&id))?;
        self.login(name, Credential::Token(id, token.digest()))
    }

    /// The login with the user's current roles, or `None` if its credential was revoked.
    #[must_use]
    pub fn renew(&self, login: &Login) -> Option<Login> {
        self.login(&login.user, login.credential.clone())
    }

    fn login(&self, name: &str, credential: Credential) -> Option<Login> {
        let user = self.user(name)?;
        let expires = match &credential {
            Credential::Password(hash) => user.password.filter(|it| it == hash).map(|_| None)?,
            Credential::Token(id, digest) => {
                user.token(id).filter(|it| it.blake3.matches(*digest))?.expires_ms.map(Millis)
            }
        };
        let roles = user.roles().cloned().collect();
        Some(Login { user: name.to_owned(), credential, limits: user.limits(), roles, expires })
    }
}

/// Changes. A `revocation` argument is a random number that identifies the revocation.
impl Directory {
    fn user_mut(&mut self, name: &str) -> Result<&mut User, UserError> {
        user_in(&mut self.users, name)
    }

    /// Creates a user without a password or roles.
    ///
    /// # Errors
    /// The name is invalid or taken.
    pub fn create_user(&mut self, name: &str) -> Result<(), UserError> {
        check_name(name)?;
        if self.user(name).is_some() {
            return Err(UserError::Exists(name.to_owned()));
        }
        self.users.entry(name.to_owned()).or_default().add(User::default(), &mut self.seen);
        Ok(())
    }

    /// Identifies a user that was just created. Of two users of one name, a merge keeps only the
    /// later, and one without an id counts as the earlier.
    ///
    /// # Errors
    /// The user does not exist.
    pub fn set_creation(&mut self, name: &str, now: Millis, random: u64) -> Result<(), UserError> {
        self.user_mut(name)?.creation = Some((now.0, random));
        Ok(())
    }

    /// Removes a user with its roles and tokens.
    ///
    /// # Errors
    /// The user does not exist.
    pub fn drop_user(&mut self, name: &str, revocation: u64) -> Result<(), UserError> {
        self.user_mut(name)?;
        self.users.entry(name.to_owned()).or_default().revoke(revocation, &mut self.seen);
        Ok(())
    }

    /// Replaces or removes a user's password. Of concurrent changes, the later one wins.
    ///
    /// # Errors
    /// The user does not exist.
    pub fn set_password(
        &mut self,
        name: &str,
        password: Option<PasswordHash>,
        now: Millis,
    ) -> Result<(), UserError> {
        let user = self.user_mut(name)?;
        user.password_version = now.0.max(user.password_version.saturating_add(1));
        user.password = password;
        Ok(())
    }

    /// Changes the limits that are given. Of concurrent changes, the later one wins.
    ///
    /// # Errors
    /// The user does not exist.
    pub fn set_limits(
        &mut self,
        name: &str,
        requests: Option<u64>,
        bytes: Option<u64>,
        now: Millis,
    ) -> Result<(), UserError> {
        let (version, limits) = self.user_mut(name)?.limits.get_or_insert_default();
        *version = now.0.max(version.saturating_add(1));
        *limits = RateLimits {
            requests: requests.unwrap_or(limits.requests),
            bytes: bytes.unwrap_or(limits.bytes),
        };
        Ok(())
    }

    /// Gives a user a role.
    ///
    /// # Errors
    /// The user does not exist.
    pub fn grant(&mut self, name: &str, role: Role) -> Result<(), UserError> {
        let roles = &mut user_in(&mut self.users, name)?.roles;
        roles.entry(role).or_default().add(Granted {}, &mut self.seen);
        Ok(())
    }

    /// Takes a role from a user.
    ///
    /// # Errors
    /// The user does not exist or does not have exactly this role.
    pub fn revoke(&mut self, name: &str, role: Role, revocation: u64) -> Result<(), UserError> {
        let entry = user_in(&mut self.users, name)?.roles.get_mut(&role);
        let entry = entry.filter(|it| it.value.is_some());
        let entry = entry.ok_or_else(|| UserError::NotGranted(name.to_owned(), role))?;
        entry.revoke(revocation, &mut self.seen);
        Ok(())
    }

    /// Adds a token to a user, and revokes the expired tokens of all users to save space.
    ///
    /// # Errors
    /// The user does not exist, or the label is invalid.
    pub fn add_token(
        &mut self,
        name: &str,
        token: &Token,
        label: &str,
        (now, expires): (Millis, Option<Millis>),
    ) -> Result<(), UserError> {
        check_label(label)?;
        self.user_mut(name)?;
        let users = self.users.values_mut().filter_map(|entry| entry.value.as_mut());
        for entry in users.flat_map(|user| user.tokens.values_mut()) {
            if entry.value.as_ref().and_then(|it| it.expires_ms).is_some_and(|at| at <= now.0) {
                entry.revoke(0, &mut self.seen);
            }
        }
        let stored = StoredToken {
            blake3: token.digest(),
            label: label.to_owned(),
            created_ms: now.0,
            expires_ms: expires.map(|at| at.0),
        };
        let tokens = &mut user_in(&mut self.users, name)?.tokens;
        tokens.entry(token.id()).or_default().add(stored, &mut self.seen);
        Ok(())
    }

    /// Revokes a token. Revoking it again changes nothing.
    ///
    /// # Errors
    /// No user has the token, or had it recently.
    pub fn revoke_token(&mut self, id: &str) -> Result<(), UserError> {
        let mut users = self.users.values_mut().filter_map(|entry| entry.value.as_mut());
        // A token's id is never used again, so its revocation needs no unique number.
        let entry = users.find_map(|user| user.tokens.get_mut(id)).ok_or(UserError::NoToken)?;
        entry.revoke(0, &mut self.seen);
        Ok(())
    }
}

fn user_in<'a>(users: &'a mut Users, name: &str) -> Result<&'a mut User, UserError> {
    check_name(name)?;
    let user = users.get_mut(name).and_then(|entry| entry.value.as_mut());
    user.ok_or_else(|| UserError::NoUser(name.to_owned()))
}

fn check_name(name: &str) -> Result<(), UserError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte);
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed);
    let is_reserved = [DEFAULT_USER, "anonymous"].contains(&name);
    if is_valid && !is_reserved { Ok(()) } else { Err(UserError::Name) }
}

fn check_label(label: &str) -> Result<(), UserError> {
    let is_valid = label.len() <= MAX_LABEL_BYTES && !label.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(UserError::Label) }
}

mod forget;
#[cfg(test)]
mod forget_tests;
#[cfg(test)]
mod tests;
