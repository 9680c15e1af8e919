//! Admits REST and gRPC requests before their bodies are read.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::{ConnectInfo, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{Extensions, HeaderValue, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_auth::{DEFAULT_USER, Permission};
use meridian_service::{ErrorCode, RequestError};

use super::{LoginError, Principal};
use crate::codes;
use crate::front::Front;

const NO_CREDENTIALS: &str = "this node requires a password or a token; send `Authorization: Basic` \
    with a user, or `Authorization: Bearer` with a token or the node's `listen.password` (in the \
    CLI, --user, --token, --password or MERIDIAN_PASSWORD)";

/// A request that is refused: by the listener, or with an error of the service.
#[derive(Debug)]
pub(crate) enum Refusal {
    Door(ErrorCode, String),
    Request(RequestError),
}

impl Refusal {
    /// For a body that could not be read. `code` and `why` apply if that was the client's fault.
    pub(crate) fn unread_body(
        error: &(dyn std::error::Error + 'static),
        code: ErrorCode,
        why: String,
    ) -> Self {
        crate::counted_body::refusal_in(error).map_or(Self::Door(code, why), Self::Request)
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl From<LoginError> for Refusal {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Wrong => Self::Door(codes::UNAUTHENTICATED, error.to_string()),
            LoginError::Throttled => Self::Door(codes::LOGIN_THROTTLED, error.to_string()),
            LoginError::Request(error) => Self::Request(error),
        }
    }
}

/// The checks in front of one HTTP listener.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) front: Front,
    /// Whether only this machine can reach the listener.
    is_loopback: bool,
}

impl Gate {
    pub(crate) fn new(front: Front, address: Option<SocketAddr>) -> Self {
        Self { front, is_loopback: address.is_some_and(|it| it.ip().is_loopback()) }
    }

    /// Gives up on a client that does not finish its request. The limit is twice the longest timeout,
    /// so that a request that arrives in time can still use all of its own.
    pub(crate) async fn in_time<T>(&self, serve: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(self.front.limits().max_timeout * 2, serve).await.ok()
    }

    /// Authenticates a request and checks a permission. The handler gets the client from [`caller`].
    pub(crate) async fn admit(
        &self,
        request: Request,
        permission: Permission<'_>,
    ) -> Result<Request, Refusal> {
        let (mut parts, body) = request.into_parts();
        let (authenticator, peer) = (self.front.authenticator(), peer(&parts.extensions));
        if authenticator.anonymous(peer).is_some() {
            self.check_host(&parts)?;
            check_origin(&parts)?;
        } else {
            let principal = self.login(&parts, peer).await?;
            self.front.authorize(&principal, permission)?;
            match crate::http::assign_connection(&parts.extensions, &principal) {
                Ok(()) => {}
                // Probes and scrapes are answered even at the connection limit.
                Err(_) if matches!(permission, Permission::Monitor) => {}
                // Every SDK takes this error to another node.
                Err(overloaded) if is_grpc(&parts) => return Err(overloaded.into()),
                Err(_) => {
                    let why = "this node has reached its connection limit".to_owned();
                    return Err(Refusal::Door(codes::DOOR_FULL, why));
                }
            }
            parts
                .extensions
                .insert(self.front.limiter().for_command(&principal).unwrap_or(principal));
        }
        let request = Request::from_parts(parts, body);
        crate::http::mark_authenticated(&request);
        Ok(request)
    }

    async fn login(&self, parts: &Parts, peer: IpAddr) -> Result<Principal, Refusal> {
        let unauthenticated = |why: &str| Refusal::Door(codes::UNAUTHENTICATED, why.to_owned());
        let header = parts.headers.get(AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        let decoded;
        let credentials = match split(header, b' ') {
            Some((scheme, secret)) if scheme.eq_ignore_ascii_case(b"bearer") => {
                (DEFAULT_USER.as_bytes(), secret)
            }
            Some((scheme, encoded)) if scheme.eq_ignore_ascii_case(b"basic") => {
                // A browser adds remembered Basic credentials to the requests of any site.
                check_origin(parts)?;
                decoded = STANDARD.decode(encoded.trim_ascii()).unwrap_or_default();
                split(&decoded, b':').ok_or_else(|| {
                    unauthenticated("Basic credentials must be the base64 of `user:password`")
                })?
            }
            _ => return Err(unauthenticated(NO_CREDENTIALS)),
        };
        Ok(self.front.authenticator().login(peer, credentials, self.front.now()).await?)
    }

    /// Stops DNS rebinding, in which a web page makes its own domain resolve to this machine.
    fn check_host(&self, parts: &Parts) -> Result<(), RequestError> {
        // Browsers use HTTP/2 only with a valid certificate, and gRPC clients may use any name.
        if !self.is_loopback || is_grpc(parts) || authority(parts).is_none_or(is_local_name) {
            return Ok(());
        }
        Err(RequestError::forbidden(
            "the Host header names a foreign domain; connect by IP address or `localhost`, or set \
             `listen.password`"
                .to_owned(),
        ))
    }
}

/// The client of a request that [`Gate::admit`] has passed.
pub(crate) fn caller(front: &Front, extensions: &Extensions) -> Result<Principal, RequestError> {
    let known = extensions.get::<Principal>().cloned();
    let principal = known.or_else(|| front.authenticator().anonymous(peer(extensions)));
    principal.ok_or_else(|| RequestError::forbidden("this node requires a login".to_owned()))
}

fn is_grpc(parts: &Parts) -> bool {
    let kind = parts.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    parts.version == Version::HTTP_2 && kind.starts_with(b"application/grpc")
}

fn peer(extensions: &Extensions) -> IpAddr {
    let address = extensions.get::<ConnectInfo<SocketAddr>>();
    address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.0.ip().to_canonical())
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

/// The host and port that the client asked for.
fn authority(parts: &Parts) -> Option<&[u8]> {
    let of_uri = parts.uri.authority().map(Authority::as_str).map(str::as_bytes);
    of_uri.or_else(|| parts.headers.get(HOST).map(HeaderValue::as_bytes))
}

/// Whether no public DNS zone can control the name: an IP address, a single label or `localhost`.
fn is_local_name(authority: &[u8]) -> bool {
    let Ok(authority) = std::str::from_utf8(authority) else { return false };
    let host = authority.split(':').next().unwrap_or_default();
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    // The text before the first colon of an IPv6 address has no dot.
    !host.contains('.')
        || host.parse::<Ipv4Addr>().is_ok()
        || last_label.eq_ignore_ascii_case("localhost")
}

/// Stops requests that a page of another site makes a browser send.
fn check_origin(parts: &Parts) -> Result<(), RequestError> {
    let Some(origin) = parts.headers.get(ORIGIN).map(HeaderValue::as_bytes) else { return Ok(()) };
    let site = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    if site.zip(authority(parts)).is_some_and(|(site, own)| site.eq_ignore_ascii_case(own)) {
        return Ok(());
    }
    Err(RequestError::forbidden("a request from another origin needs a bearer token".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::is_local_name;

    #[test]
    fn only_names_outside_the_public_dns_are_local() {
        for name in ["127.0.0.1:8001", "[::1]:8001", "localhost", "a.LOCALHOST.:1", "meridian:80"] {
            assert!(is_local_name(name.as_bytes()), "{name}");
        }
        for name in ["a.example:8001", "localhost.example", "127.0.0.1.example", "example.", "é.x"]
        {
            assert!(!is_local_name(name.as_bytes()), "{name}");
        }
    }
}
