//! A node with users for the tests of the listeners, and tests of logins.

use std::future::ready;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use meridian_auth::{Directory, PasswordHash, Token};
use meridian_service::{
    AdminCall, AdminServing, CallContext, DataCall, DataMessage, DataReply, Request, RequestError,
    Service, Serving, Transacting, UserObserver,
};
use meridian_telemetry::Metrics;
use meridian_types::Millis;
use parking_lot::Mutex;

use super::{LoginError, Principal};
use crate::front::Front;
use crate::{DoorsOptions, Password};

pub(crate) const PEER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Records what reaches it, and refuses it.
#[derive(Default)]
pub(crate) struct Recorder(pub(crate) Mutex<Vec<String>>);

impl Service for Recorder {
    fn call(&self, _: CallContext, request: Request) -> Serving<'_> {
        self.0.lock().push(format!("{request:?}"));
        Box::pin(ready(Err(RequestError::Stopping)))
    }

    fn data(&self, _: CallContext, call: DataCall, _: DataMessage) -> Transacting<'_, DataReply> {
        self.0.lock().push(call.operation.to_owned());
        Box::pin(ready(Err(RequestError::Stopping)))
    }

    fn admin(&self, _: CallContext, call: AdminCall) -> AdminServing<'_> {
        self.0.lock().push(call.operation);
        Box::pin(ready(Err(RequestError::Stopping)))
    }
}

pub(crate) fn front(password: Option<&str>) -> (Front, Arc<Recorder>) {
    let password = password.map(|password| Password::new(password.to_owned()));
    let (options, service) = (DoorsOptions { password, ..Default::default() }, Arc::default());
    let requests = Metrics::new().requests().clone();
    (Front::new(Arc::<Recorder>::clone(&service), requests, Arc::new(options)), service)
}

/// Makes `ann`, with these roles, the only user. Returns her token.
pub(crate) fn add_user(front: &Front, roles: &[&str]) -> String {
    let (mut directory, token) = (Directory::default(), Token::new(1, [1; 32]));
    directory.create_user("ann").unwrap();
    roles.iter().for_each(|role| directory.grant("ann", role.parse().unwrap()).unwrap());
    directory.add_token("ann", &token, "", (Millis(0), None)).unwrap();
    front.authenticator().users_changed(&directory.encode());
    token.reveal()
}

async fn login(front: &Front, user: &str, secret: &str) -> Result<Principal, LoginError> {
    front.authenticator().login(PEER, (user.as_bytes(), secret.as_bytes()), Millis(100)).await
}

#[tokio::test]
async fn a_password_that_was_wrong_works_once_it_is_set() {
    let (front, _) = front(Some("bootstrap"));
    assert_eq!(login(&front, "ann", "correct horse").await.err(), Some(LoginError::Wrong));
    let (mut directory, token) = (Directory::default(), Token::new(1, [1; 32]));
    directory.create_user("ann").unwrap();
    let hash = PasswordHash::new(b"correct horse", [1; 32]).unwrap();
    directory.set_password("ann", Some(hash), Millis(0)).unwrap();
    directory.add_token("ann", &token, "", (Millis(0), Some(Millis(200)))).unwrap();
    front.authenticator().users_changed(&directory.encode());

    // A connection pool logs in many times at once.
    let pool = (0..100).map(|_| login(&front, "ann", "correct horse"));
    assert!(futures::future::join_all(pool).await.iter().all(Result::is_ok));
    for (user, secret) in
        [("ann", "bootstrap"), ("default", "correct horse"), ("bob", token.reveal().as_str())]
    {
        assert_eq!(login(&front, user, secret).await.err(), Some(LoginError::Wrong), "{user}");
    }
    let mut by_token = login(&front, "default", &token.reveal()).await.unwrap();
    assert!(front.authenticator().renew(&mut by_token, || Millis(199)));
    assert!(!front.authenticator().renew(&mut by_token, || Millis(200)));
}

#[tokio::test]
async fn a_new_single_password_ends_the_logins_with_the_old_one() {
    let (front, _) = front(Some("old"));
    let mut principal = login(&front, "default", "old").await.unwrap();
    assert!(login(&front, "default", "new").await.is_err());
    let password = front.options.password.clone().unwrap();
    password.set("old".to_owned());
    assert!(front.authenticator().renew(&mut principal, || Millis(0)));
    password.set("new".to_owned());
    assert!(!front.authenticator().renew(&mut principal, || Millis(0)));
    assert!(login(&front, "default", "new").await.is_ok());
}

#[tokio::test]
async fn a_burst_of_logins_leaves_room_for_another_user_of_the_same_host() {
    let ((front, _), mut directory) = (front(None), Directory::default());
    directory.create_user("bob").unwrap();
    let hash = PasswordHash::new(b"correct horse", [1; 32]).unwrap();
    directory.set_password("bob", Some(hash), Millis(0)).unwrap();
    front.authenticator().users_changed(&directory.encode());
    let burst = std::iter::repeat_n(("ann", "outdated"), 2_100).chain([("bob", "correct horse")]);
    let logins = burst.map(|(user, secret)| login(&front, user, secret));
    assert_eq!(futures::future::join_all(logins).await.pop().unwrap().unwrap().name(), "bob");
}
