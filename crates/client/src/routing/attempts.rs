//! The way of one call through nodes and datacenters (`docs/reference/failover.md`).

use std::sync::Arc;
use std::time::Duration;

use meridian_service::{Effect, RequestError};
use meridian_types::RequestId;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use uuid::Uuid;

use super::probe::SILENT;
use super::view::Target;
use super::{Destination, Router};
use crate::ClientError;
use crate::call::{Envelope, Kind, Sendable, error_from};
use crate::observers::Observers;
use crate::retry::{Repeat, is_retryable, lacks_quorum};

/// The number of failed nodes that puts their datacenter in doubt.
const WITNESSES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Down,
    Stopping,
    NoQuorum,
    Serving,
}

struct Attempts<'a> {
    router: &'a Arc<Router>,
    destination: Destination<'a>,
    repeat: Repeat,
    deadline: Instant,
    left: u32,
    pause: Duration,
    /// Whether the next `timeout` or `failed` is retried at the same node.
    may_insist: bool,
    /// The least time that a probe gets.
    patience: Duration,
    was_silent: bool,
    datacenter: Option<String>,
    given_up: Vec<String>,
    verdicts: Vec<(Arc<Target>, Verdict)>,
    shunned: Option<Arc<Target>>,
    /// The node that may have applied a write which must stay in its datacenter.
    pinned: Option<Arc<Target>>,
    error: Option<ClientError>,
}

impl Router {
    /// Sends a call, and returns the response and its node. `shunned` is tried only after all
    /// other nodes, in any datacenter.
    pub(crate) async fn send<R: Sendable>(
        self: &Arc<Self>,
        request: &R,
        observers: Option<&Observers>,
        shunned: Option<Arc<Target>>,
    ) -> Result<(R::Response, Arc<Target>), ClientError> {
        let mut attempts = Attempts::new(self, request, shunned);
        Box::pin(self.prepare(attempts.destination, attempts.deadline)).await?;
        let writes_data = request.writes() && request.kind() == Kind::Data;
        let _writing = if writes_data { Some(self.location.begin_write().await) } else { None };
        attempts.locate();
        let origin = attempts.datacenter.clone();
        let first = attempts.next().await.or_else(|| attempts.start_over());
        let mut target = first.ok_or_else(|| self.no_node())?;
        let envelope = Envelope { observers, ..self.envelope(self.options.timeout) };
        let mut refused = None;
        let mut response = loop {
            let error = match attempts.attempt(&target, request, &envelope).await {
                Ok(response) => {
                    let Some(error) = request.without_quorum(&response) else {
                        if let (Some(origin), Some(here)) = (&origin, &attempts.datacenter)
                            && origin != here
                            && request.kind() != Kind::Watch
                        {
                            self.location.change(origin, here);
                        }
                        break response;
                    };
                    refused = Some(response);
                    error.into()
                }
                Err(error) => error,
            };
            match Box::pin(attempts.after(&target, &error)).await {
                Some(next) => target = next,
                None => break refused.ok_or_else(|| attempts.error.clone().unwrap_or(error))?,
            }
        };
        match attempts.error.filter(|it| it.effect() == Effect::Unknown) {
            Some(unknown) if !request.settles_unknown(&mut response) => Err(unknown),
            _ => Ok((response, target)),
        }
    }

    pub(super) fn envelope(&self, timeout: Duration) -> Envelope<'_> {
        Envelope {
            id: RequestId(Uuid::now_v7()),
            timeout,
            time_left: timeout,
            authorization: self.authorization.as_ref(),
            answer_bytes: self.options.answer_bytes,
            observers: None,
        }
    }
}

impl<'a> Attempts<'a> {
    fn new(
        router: &'a Arc<Router>,
        request: &'a impl Sendable,
        shunned: Option<Arc<Target>>,
    ) -> Self {
        let (options, destination) = (&router.options, request.destination());
        // Another endpoint would give another answer, so the first is not left in a hurry.
        let is_about_node = destination == Destination::Endpoint;
        Self {
            router,
            destination,
            repeat: if options.attempts > 1 { request.repeat() } else { Repeat::Never },
            deadline: Instant::now() + options.timeout,
            left: options.attempts.max(1),
            pause: options.pause,
            may_insist: request.writes(),
            patience: if is_about_node { options.connect_timeout } else { Duration::ZERO },
            was_silent: false,
            datacenter: None,
            given_up: Vec::new(),
            verdicts: Vec::new(),
            shunned,
            pinned: None,
            error: None,
        }
    }

    fn locate(&mut self) {
        if self.datacenter.is_none() && self.destination != Destination::Endpoint {
            self.datacenter = self.router.start_call();
        }
    }

    async fn attempt<R: Sendable>(
        &mut self,
        target: &Arc<Target>,
        request: &R,
        envelope: &Envelope<'_>,
    ) -> Result<R::Response, ClientError> {
        let (router, node) = (self.router, &target.node);
        let opened = timeout_at(self.deadline, Box::pin(router.open(target, self.patience))).await;
        let connection =
            opened.unwrap_or_else(|_| Err(node.not_reached("connection timed out")))?;
        // The probe may have been the first to name a datacenter.
        self.locate();
        if !self.may_use(target) {
            return Err(node.not_reached("the node is in another datacenter"));
        }
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        let mut time = time_left;
        if time.is_zero() {
            return Err(node.not_reached("the request timed out"));
        }
        let can_move_on = self.repeat != Repeat::Never
            && (self.untried(Some(target)).is_some()
                || (self.repeat == Repeat::Anywhere && self.next_datacenter().is_some()));
        if can_move_on && self.left > 1 && request.kind() != Kind::Admin {
            time /= 2;
        }
        let envelope = Envelope { timeout: time, time_left, ..*envelope };
        let failure = tokio::select! {
            biased;
            result = request.send(&envelope, &connection) => match result {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            },
            () = Router::overdue(target, time, self.deadline) => {
                Status::deadline_exceeded("the request timed out").into()
            }
            () = router.silence(target, self.patience), if can_move_on => {
                self.was_silent = true;
                Status::unavailable(SILENT).into()
            }
        };
        let error = error_from(failure, request.writes(), node.address());
        match verdict_of(&error) {
            // A watch has another connection, so a probe decides about the one for calls.
            Verdict::Down if request.kind() == Kind::Watch && !self.was_silent => {
                drop(router.probe(target));
            }
            Verdict::Down | Verdict::Stopping => router.failed(target, &error),
            Verdict::NoQuorum | Verdict::Serving => {}
        }
        Err(error)
    }

    /// Records a failure, and returns the node for the next attempt if there is to be one.
    async fn after(&mut self, target: &Arc<Target>, error: &ClientError) -> Option<Arc<Target>> {
        let verdict = verdict_of(error);
        self.verdicts.retain(|(it, _)| !it.is(target));
        self.verdicts.push((Arc::clone(target), verdict));
        if verdict == Verdict::NoQuorum {
            target.node.avoid();
        }
        if self.error.as_ref().is_none_or(|it| importance(it) <= importance(error)) {
            self.error = Some(error.clone());
        }
        match (error.effect(), self.repeat) {
            _ if !is_retryable(error) => return None,
            (Effect::Unknown, Repeat::Never) => return None,
            (Effect::Unknown, Repeat::InDatacenter) => self.pinned = Some(Arc::clone(target)),
            _ => {}
        }
        let is_free = std::mem::take(&mut self.was_silent)
            || match error {
                ClientError::NoAnswer { .. } => self.has_died(target).await,
                _ => verdict != Verdict::Serving,
            };
        let answer = error.as_request_error();
        let insists =
            matches!(answer, Some(RequestError::Timeout { .. } | RequestError::Failed { .. }))
                && std::mem::take(&mut self.may_insist);
        let other = if !insists && (is_free || self.left > 1) { self.next().await } else { None };
        self.left -= u32::from(other.is_none() || !is_free);
        let pause = if other.is_none() { self.pause } else { Duration::ZERO };
        if self.left == 0 || Instant::now() + pause >= self.deadline {
            return None;
        }
        if other.is_none() {
            sleep(pause).await;
            self.pause *= 2;
        }
        if insists { Some(Arc::clone(target)) } else { other.or_else(|| self.start_over()) }
    }

    /// Dying nodes must not use up the attempts before the call can leave their datacenter.
    async fn has_died(&self, target: &Arc<Target>) -> bool {
        let opened = timeout_at(self.deadline, self.router.open(target, self.patience));
        self.repeat != Repeat::Never
            && !self.router.view().is_alone()
            && matches!(opened.await, Ok(Err(_)))
    }

    /// The node for the next attempt, or `None` if the call must start over.
    async fn next(&mut self) -> Option<Arc<Target>> {
        loop {
            if self.count(Verdict::NoQuorum) < WITNESSES || self.datacenter.is_none() {
                if let Some(target) = self.untried(None)
                    && (self.verdicts.len() < WITNESSES || self.next_datacenter().is_none())
                {
                    return Some(target);
                }
                if let Some(target) = self.last_check().await {
                    return Some(target);
                }
            }
            let next = self.next_datacenter()?;
            self.given_up.extend(self.datacenter.replace(next));
            self.verdicts.clear();
        }
    }

    /// Finds a node that was only slow, or that the call has not tried.
    async fn last_check(&mut self) -> Option<Arc<Target>> {
        let (router, options) = (self.router, &self.router.options);
        let has_choice =
            self.next_datacenter().is_some() || self.shunned.is_some() || !self.given_up.is_empty();
        if router.view().is_alone() || (self.has_answer() && !has_choice) {
            return None;
        }
        let nodes =
            self.nodes(|it| self.verdict(it).is_none_or(|it| it == Verdict::Down), usize::MAX);
        let limit = if has_choice { options.connect_timeout } else { options.timeout };
        let check = router.first_alive(nodes, self.datacenter.as_deref(), limit);
        let found = timeout_at(self.deadline, check).await.ok()??;
        self.patience = (self.patience * 2).max(options.connect_timeout).min(options.timeout);
        Some(found)
    }

    fn start_over(&mut self) -> Option<Arc<Target>> {
        if self.pinned.is_none() {
            self.datacenter = None;
            self.locate();
        }
        self.verdicts.clear();
        self.given_up.clear();
        self.shunned.take().filter(|it| self.may_use(it)).or_else(|| self.untried(None))
    }

    fn next_datacenter(&self) -> Option<String> {
        if self.pinned.is_some() || self.count(Verdict::Serving) > 0 {
            return None;
        }
        let (here, view) = (self.datacenter.as_ref()?, self.router.view());
        view.allowed(&self.router.policy)
            .find(|it| *it != here && !self.given_up.contains(it))
            .cloned()
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.verdicts.iter().filter(|(_, it)| *it == verdict).count()
    }

    fn has_answer(&self) -> bool {
        self.count(Verdict::NoQuorum) + self.count(Verdict::Serving) > 0
    }

    fn verdict(&self, target: &Target) -> Option<Verdict> {
        self.verdicts.iter().find(|(it, _)| it.is(target)).map(|(_, verdict)| *verdict)
    }

    fn may_use(&self, target: &Target) -> bool {
        target.may_be_in(self.datacenter.as_deref())
            && self.shunned.as_ref().is_none_or(|it| !it.is(target))
            && self.pinned.as_ref().is_none_or(|it| it.is(target) || !target.is_anonymous())
    }

    fn nodes(&self, wanted: impl Fn(&Target) -> bool, limit: usize) -> Vec<Arc<Target>> {
        let wanted = |it: &Target| wanted(it) && self.may_use(it);
        self.router.order(self.datacenter.as_deref(), self.destination, wanted, limit)
    }

    fn untried(&self, except: Option<&Target>) -> Option<Arc<Target>> {
        let wanted = |it: &Target| {
            self.verdict(it).is_none()
                && except.is_none_or(|except| !except.is(it))
                && it.is_worth_trying(self.has_answer())
        };
        self.nodes(wanted, 1).pop()
    }
}

fn verdict_of(error: &ClientError) -> Verdict {
    match error {
        ClientError::NotReached { .. } | ClientError::NoAnswer { .. } => Verdict::Down,
        ClientError::Request(RequestError::Stopping) => Verdict::Stopping,
        ClientError::Request(error) if lacks_quorum(error) => Verdict::NoQuorum,
        _ => Verdict::Serving,
    }
}

/// An unknown outcome comes first, and an answer says more than an unreachable node.
fn importance(error: &ClientError) -> (bool, bool) {
    (error.effect() == Effect::Unknown, !matches!(error, ClientError::NotReached { .. }))
}
