//! Checks credentials against the single password and this node's copy of the user directory.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use meridian_auth::{
    Attempt, DEFAULT_USER, Directory, Login, LoginLimiter, PasswordHash, Token, Verdict,
};
use meridian_service::pool::{Holder, Pool};
use meridian_service::{RequestError, UserObserver};
use meridian_types::Millis;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::audit;
use super::principal::{Identity, Principal, Validity};
use crate::Password;
use crate::connection::holder_of_address;

/// The most password hashes that are computed at a time.
const MAX_HASHING: usize = 2;
/// The limit of each pool of logins that wait for a hash.
const MAX_WAITING: usize = 1_024;
/// The size at which the cache of verified passwords is emptied. It has one entry per password.
const MAX_VERIFIED: usize = 4_096;
/// Invalid tokens count as failures of this name, which no user can have.
const ANY_TOKEN: &str = "(token)";

/// How often waiting work looks for an expired token or a new single password, which send no signal.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The credentials are not valid.
    #[error("wrong password, unknown user, or a token that is revoked or has expired")]
    Wrong,
    /// The client must wait.
    #[error("too many failed logins from this address; retry in a few seconds")]
    Throttled,
    /// The node could not check the credentials.
    #[error(transparent)]
    Request(RequestError),
}

#[derive(Default)]
struct Users {
    generation: u64,
    directory: Directory,
    require_login: bool,
}

/// Turns credentials into principals.
pub struct Authenticator {
    password: Option<Password>,
    users: ArcSwap<Users>,
    /// The generation of `users`. Every request reads it, and this is cheaper to load.
    generation: AtomicU64,
    changed: watch::Sender<()>,
    /// Keys the fingerprints of secrets in `limiter` and `verified`.
    key: [u8; 32],
    started: Instant,
    limiter: Mutex<LoginLimiter>,
    verified: Mutex<BTreeSet<[u8; 32]>>,
    /// Shared by address, because a client can claim any number of names.
    waiting: Pool,
    /// Shared by name, for addresses that have used up their share, because users can share a host.
    crowded: Pool,
    hashing: Pool,
}

impl UserObserver for Authenticator {
    fn users_changed(&self, encoded: &str) {
        let directory = Directory::decode(encoded).unwrap_or_else(|why| {
            tracing::error!("{why}; no user can log in");
            Directory::default()
        });
        let generation = self.users.load().generation + 1;
        let require_login = !encoded.is_empty();
        self.users.store(Arc::new(Users { generation, directory, require_login }));
        self.generation.store(generation, Ordering::Release);
        self.changed.send_replace(());
    }

    fn has_password(&self) -> bool {
        self.password.is_some()
    }
}

impl Authenticator {
    /// Creates an authenticator that knows no users yet.
    pub fn new(password: Option<Password>) -> Self {
        password.iter().for_each(Password::warn_if_short);
        // The standard library seeds this from the operating system.
        let random = RandomState::new();
        Self {
            password,
            users: ArcSwap::default(),
            generation: AtomicU64::new(0),
            changed: watch::Sender::new(()),
            key: std::array::from_fn(|index| random.hash_one(index).to_be_bytes()[0]),
            started: Instant::now(),
            limiter: Mutex::default(),
            verified: Mutex::default(),
            waiting: Pool::new("waiting logins", MAX_WAITING),
            crowded: Pool::new("waiting logins", MAX_WAITING),
            hashing: Pool::with_reserve("password hashes", MAX_HASHING, 0),
        }
    }

    /// Resolves when rights may have changed since this call. Call it before checking them.
    pub fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changed.subscribe();
        async move { _ = tokio::time::timeout(RECHECK_INTERVAL, changes.changed()).await }
    }

    /// Admits a client without credentials, if the node has neither a password nor users.
    pub fn anonymous(&self, peer: IpAddr) -> Option<Principal> {
        let users = self.users.load();
        let is_open = self.password.is_none() && !users.require_login;
        is_open.then(|| Principal {
            peer,
            identity: Identity::Anonymous,
            generation: users.generation,
            validity: Validity::Tracked,
            admission: None,
        })
    }

    /// Whether a user exists.
    pub(super) fn knows(&self, user: &str) -> bool {
        self.users.load().directory.contains(user)
    }

    /// Whether a principal's credential holds and its roles are up to date.
    pub(super) fn is_current(&self, principal: &Principal, now: impl FnOnce() -> Millis) -> bool {
        principal.generation == self.generation.load(Ordering::Acquire)
            && !self.has_lapsed(principal, now)
    }

    /// Whether a credential has ended for a reason outside the directory.
    fn has_lapsed(&self, principal: &Principal, now: impl FnOnce() -> Millis) -> bool {
        match &principal.identity {
            Identity::Anonymous => false,
            Identity::Default(version) => *version != self.password_version(),
            Identity::User(login) => login.has_expired(now),
        }
    }

    /// Updates a principal's roles, and returns whether its credential still holds. Unless the
    /// directory has changed, this takes no lock and allocates nothing.
    pub fn renew(&self, principal: &mut Principal, now: impl FnOnce() -> Millis) -> bool {
        if principal.generation != self.generation.load(Ordering::Acquire) {
            let users = self.users.load();
            match &mut principal.identity {
                Identity::Anonymous if users.require_login => return false,
                Identity::Anonymous | Identity::Default(_) => {}
                Identity::User(login) => {
                    let Some(renewed) = users.directory.renew(login) else { return false };
                    *login = Arc::new(renewed);
                }
            }
            principal.generation = users.generation;
        }
        !self.has_lapsed(principal, now)
    }

    /// Checks a user's password or token. The user `default` stands for the single password or for
    /// the owner of the token.
    ///
    /// # Errors
    /// See [`LoginError`].
    pub async fn login(
        self: &Arc<Self>,
        peer: IpAddr,
        (user, secret): (&[u8], &[u8]),
        now: Millis,
    ) -> Result<Principal, LoginError> {
        let is_default = user == DEFAULT_USER.as_bytes();
        if let Some(anonymous) = self.anonymous(peer) {
            return if is_default { Ok(anonymous) } else { Err(LoginError::Wrong) };
        }
        // Both versions are read before the check, so that a concurrent change outdates the result.
        let (users, version) = (self.users.load_full(), self.password_version());
        let principal = |identity| Principal {
            peer,
            identity,
            generation: users.generation,
            validity: Validity::Tracked,
            admission: None,
        };
        let as_user = |login| principal(Identity::User(Arc::new(login)));
        let token = Token::parse(secret);
        let is_valid = |login: &Login| {
            (is_default || login.user().as_bytes() == user) && !login.has_expired(|| now)
        };
        // A token cannot be guessed, so a valid one need not wait for others' failures.
        let by_token = token.and_then(|token| users.directory.login_with_token(&token));
        if let Some(login) = by_token.filter(is_valid) {
            return Ok(as_user(login));
        }
        let name = if token.is_some() { ANY_TOKEN.as_bytes() } else { user };
        let attempt = Attempt::new(&self.key, peer, name, secret, users.generation + version);
        self.admit(&attempt)?;
        if is_default && self.password.as_ref().is_some_and(|it| it.accepts(secret)) {
            return Ok(principal(Identity::Default(version)));
        }
        if is_default || token.is_some() {
            self.failed(&attempt, peer, if token.is_some() { ANY_TOKEN } else { DEFAULT_USER });
            return Err(LoginError::Wrong);
        }
        let name = std::str::from_utf8(user).unwrap_or_default();
        let stored = users.directory.password_of(name);
        let hash = stored.unwrap_or(PasswordHash::DECOY);
        // An unknown name may be a password that was typed into the wrong field.
        let logged_name = if stored.is_some() { name } else { "(unknown)" };
        self.verify(hash, user, secret, (attempt, peer, logged_name)).await?;
        users.directory.login_with_password(name, hash).map(as_user).ok_or(LoginError::Wrong)
    }

    async fn verify(
        self: &Arc<Self>,
        hash: PasswordHash,
        user: &[u8],
        password: &[u8],
        (attempt, peer, name): (Attempt, IpAddr, &str),
    ) -> Result<(), LoginError> {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        let fingerprint: [u8; 32] = hasher.update(hash.salt()).update(password).finalize().into();
        let is_cached = || self.verified.lock().contains(&fingerprint);
        if is_cached() {
            return Ok(());
        }
        let holder = holder_of_address(peer);
        let by_name = |_full| self.crowded.try_claim(Holder::of((holder.0, user)), 1);
        let _waiting =
            self.waiting.try_claim(holder, 1).or_else(by_name).map_err(LoginError::Request)?;
        let permit = self.hashing.claim(holder, 1).await;
        // The logins ahead in the queue may have used up the limit or verified the same password.
        self.admit(&attempt)?;
        if is_cached() {
            return Ok(());
        }
        if !self.limiter.lock().may_hash(&attempt, self.uptime()) {
            return Err(LoginError::Throttled);
        }
        // The job holds the permit and counts the failure even if the client disconnects.
        let (this, password, name) = (Arc::clone(self), password.to_vec(), name.to_owned());
        let job = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            if !hash.verify(&password) {
                this.failed(&attempt, peer, &name);
                return Err(LoginError::Wrong);
            }
            let mut verified = this.verified.lock();
            if verified.len() >= MAX_VERIFIED {
                verified.clear();
            }
            verified.insert(fingerprint);
            Ok(())
        });
        crate::join(job).await.map_err(LoginError::Request)?
    }

    fn admit(&self, attempt: &Attempt) -> Result<(), LoginError> {
        match self.limiter.lock().admit(attempt, self.uptime()) {
            Verdict::Check => Ok(()),
            Verdict::Wrong => Err(LoginError::Wrong),
            Verdict::Throttled => Err(LoginError::Throttled),
        }
    }

    fn failed(&self, attempt: &Attempt, peer: IpAddr, user: &str) {
        self.limiter.lock().failed(attempt, self.uptime());
        audit::login_failed(user, peer);
    }

    fn password_version(&self) -> u64 {
        self.password.as_ref().map_or(0, Password::version)
    }

    fn uptime(&self) -> Millis {
        Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}
