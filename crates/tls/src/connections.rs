//! Closes open connections whose certificate the node no longer accepts.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::oneshot;

use crate::configs::Configs;
use crate::error::describe;
use crate::{CertificateInfo, Remote};

/// A renewed node starts to replace its links at least this many seconds before they would expire.
const REOPEN_AHEAD: u64 = 3_600;

/// The open connections on which the other side presented a certificate.
#[derive(Default)]
pub(crate) struct Connections(Mutex<Vec<Connection>>);

struct Connection {
    chain: Vec<CertificateDer<'static>>,
    /// Set for a link between nodes.
    own: Option<OwnCertificate>,
    /// The next expiry in the chain, in seconds since the Unix epoch.
    expires: u64,
    verified_with: Arc<Configs>,
    revoke: oneshot::Sender<()>,
}

/// The certificate that this node presented on a link, which keeps it after a renewal.
struct OwnCertificate {
    expires: u64,
    reopen_from: u64,
}

impl OwnCertificate {
    fn of(configs: &Configs) -> Self {
        let expires = next_expiry(&configs.own_chain, 0);
        // A cluster's certificates tend to expire together. The last bytes of their signatures
        // spread the nodes over 18 hours.
        let tail = configs.own_chain.first().and_then(|leaf| leaf.last_chunk().copied());
        let ahead = REOPEN_AHEAD + u64::from(tail.map_or(0, u16::from_be_bytes));
        Self { expires, reopen_from: expires.saturating_sub(ahead) }
    }
}

/// Tells a stream that it must end.
pub(crate) enum Revocation {
    Never,
    Possible(oneshot::Receiver<()>),
    Revoked,
}

impl Connections {
    /// Tracks a connection whose handshake has just verified `chain`.
    pub(crate) fn add(
        &self,
        remote: Remote,
        chain: Vec<CertificateDer<'static>>,
        verified_with: Arc<Configs>,
    ) -> Revocation {
        let (revoke, revoked) = oneshot::channel();
        let own = (remote == Remote::Node).then(|| OwnCertificate::of(&verified_with));
        let expires = next_expiry(&chain, 0);
        let mut all = self.0.lock();
        // This bounds the list even if nothing calls `verify`.
        if all.len() == all.capacity() {
            all.retain(|it| !it.revoke.is_closed());
        }
        all.push(Connection { chain, own, expires, verified_with, revoke });
        Revocation::Possible(revoked)
    }

    /// Revokes the connections that `configs` no longer accept, and one link that the other side
    /// would soon revoke although this node has a newer certificate.
    pub(crate) fn verify(&self, configs: &Arc<Configs>, now: UnixTime) {
        // Handshakes must not wait for the signature checks.
        let all = std::mem::take(&mut *self.0.lock());
        let mut kept = Vec::new();
        for mut connection in all.into_iter().filter(|it| !it.revoke.is_closed()) {
            match connection.verify(configs, now) {
                Ok(()) => kept.push(connection),
                Err(error) => connection.close(&describe(&error)),
            }
        }
        let renewed_until = next_expiry(&configs.own_chain, 0);
        let is_due =
            |own: &OwnCertificate| now.as_secs() >= own.reopen_from && renewed_until > own.expires;
        if let Some(at) = kept.iter().position(|it| it.own.as_ref().is_some_and(is_due)) {
            kept.swap_remove(at).close("it reopens with this node's renewed certificate");
        }
        self.0.lock().append(&mut kept);
    }
}

impl Connection {
    fn verify(&mut self, configs: &Arc<Configs>, now: UnixTime) -> Result<(), rustls::Error> {
        if now.as_secs() > self.expires || !Arc::ptr_eq(configs, &self.verified_with) {
            configs.verify(&self.chain, now)?;
            self.expires = next_expiry(&self.chain, now.as_secs());
            self.verified_with = Arc::clone(configs);
        }
        Ok(())
    }

    fn close(self, why: &str) {
        let leaf = self.chain.first().and_then(|leaf| CertificateInfo::parse(leaf));
        if self.revoke.send(()).is_ok() {
            tracing::info!(subject = leaf.map(|it| it.subject), "closing a connection: {why}");
        }
    }
}

fn next_expiry(chain: &[CertificateDer<'_>], from: u64) -> u64 {
    let ends = chain.iter().filter_map(|it| CertificateInfo::parse(it)?.not_after.try_into().ok());
    ends.filter(|end| *end >= from).min().unwrap_or(from)
}

impl Revocation {
    /// Fails once the connection is revoked, and wakes the task when that happens.
    pub(crate) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Self::Possible(revoked) = self
            && let Poll::Ready(sent) = Pin::new(revoked).poll(cx)
        {
            *self = if sent.is_ok() { Self::Revoked } else { Self::Never };
        }
        if matches!(self, Self::Revoked) {
            let why = "a certificate of the connection was replaced or is no longer accepted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        Ok(())
    }
}
