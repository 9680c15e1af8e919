//! Watches that resume by themselves.

use std::sync::Arc;
use std::time::Duration;

use meridian_client_wire::v1;
use meridian_client_wire::v1::watcher_client::WatcherClient;
use meridian_service::{Effect, RequestError, Watch, WatchEvent};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::call::{Asking, Envelope, Failure, Kind, Sendable, error_from};
use crate::retry::{Repeat, is_retryable};
use crate::routing::Target;
use crate::{Client, ClientError, connection};

/// How long a stream may be silent. A node sends an event at least every 5 s.
const SILENCE: Duration = Duration::from_secs(6);

/// How long [`Watcher::next`] tries to resume.
const PATIENCE: Duration = Duration::from_secs(60);

/// The first and the longest pause between attempts to resume.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// An isolated node accepts a watch, but ends it within this time.
const PROBATION: Duration = Duration::from_secs(5);

/// An open watch. Dropping it ends the watch.
pub struct Watcher {
    client: Client,
    /// Holds the cursor of the last checkpoint that was returned.
    watch: Watch,
    connection: Option<Connection>,
    /// The node of the connection, or of the last one.
    target: Arc<Target>,
    observer: Option<Box<InterruptionObserver>>,
    /// Whether the stream has broken and has not resumed.
    is_interrupted: bool,
    /// Whether the last stream ended as on an isolated node, so that the next may not last either.
    was_unavailable: bool,
}

/// See [`Watcher::on_interruption`].
type InterruptionObserver = dyn Fn(Option<&ClientError>) + Send + Sync;

struct Connection {
    opened: Instant,
    /// The first checkpoint, until it is returned.
    first: Option<WatchEvent>,
    events: Streaming<v1::WatchEvent>,
    /// It outlasts a dropped future, so that a reader that polls also notices silence.
    waiting_since: Option<Instant>,
    /// The watch's place on its connection.
    _channel: Arc<Channel>,
}

impl Client {
    /// Starts or resumes a watch. Without a cursor, it reports every write that starts after this
    /// call returns.
    ///
    /// ```no_run
    /// use meridian_client::{Watch, WatchEvent, WatchedKeys};
    /// # async fn example(client: meridian_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let watch = Watch::new("shop.carts".parse()?, WatchedKeys::Prefix("eu/".into()));
    /// let mut watcher = client.watch(watch).await?;
    /// loop {
    ///     if let WatchEvent::Change(change) = watcher.next().await? {
    ///         println!("{:?} is now {:?}", change.key, change.state);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ClientError`] and [`Watcher::next`].
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, ClientError> {
        let (connection, target) = Box::pin(self.router().send(&Open(&watch), None, None)).await?;
        Ok(Watcher {
            client: self.clone(),
            watch,
            connection: Some(connection),
            target,
            observer: None,
            is_interrupted: false,
            was_unavailable: false,
        })
    }
}

impl Watcher {
    /// Calls `observer` with the error when the stream breaks and [`Self::next`] starts to
    /// reconnect, and with `None` when the watch has resumed.
    pub fn on_interruption(
        &mut self,
        observer: impl Fn(Option<&ClientError>) + Send + Sync + 'static,
    ) {
        self.observer = Some(Box::new(observer));
    }

    fn set_interrupted(&mut self, error: Option<&ClientError>) {
        if std::mem::replace(&mut self.is_interrupted, error.is_some()) != error.is_some()
            && let Some(observer) = &self.observer
        {
            observer(error);
        }
    }

    /// Waits for the next change or checkpoint; the first event is a checkpoint. If the stream
    /// breaks, it resumes on another node from the last checkpoint, which can repeat changes. Dropping
    /// the future loses no event.
    ///
    /// # Errors
    /// - [`RequestError::is_cursor_expired`](crate::RequestError::is_cursor_expired): start a new
    ///   watch and read the keys again.
    /// - The table was dropped, or the client may no longer read it.
    /// - No node has served the watch for a minute. Another call keeps trying.
    pub async fn next(&mut self) -> Result<WatchEvent, ClientError> {
        let (mut pause, mut failing_since) = (PAUSES.0, None);
        loop {
            let received = self.receive().await;
            let has_lasted =
                self.connection.as_ref().is_some_and(|it| it.opened.elapsed() >= PROBATION);
            if received.is_ok() && (has_lasted || !self.was_unavailable) {
                self.set_interrupted(None);
            }
            let error = match received {
                Ok(WatchEvent::Heartbeat) => {
                    (pause, failing_since) = (PAUSES.0, None);
                    continue;
                }
                Ok(event) => {
                    if let WatchEvent::Checkpoint(checkpoint) = &event {
                        self.watch.cursor = Some(checkpoint.cursor.clone());
                    }
                    return Ok(event);
                }
                Err(error) => error,
            };
            if self.connection.take().is_some() && is_retryable(&error) {
                self.client.router().failed(&self.target, &error);
                self.was_unavailable =
                    matches!(error.as_request_error(), Some(RequestError::Unavailable { .. }));
            }
            let since = *failing_since.get_or_insert_with(Instant::now);
            if !is_retryable(&error) || since.elapsed() >= PATIENCE {
                return Err(error);
            }
            self.set_interrupted(Some(&error));
            sleep(pause).await;
            pause = PAUSES.1.min(pause * 2);
        }
    }

    async fn receive(&mut self) -> Result<WatchEvent, ClientError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let (open, failed) = (Open(&self.watch), Some(Arc::clone(&self.target)));
                let (connection, target) =
                    Box::pin(self.client.router().send(&open, None, failed)).await?;
                self.target = target;
                none.insert(connection)
            }
        };
        if let Some(first) = connection.first.take() {
            return Ok(first);
        }
        let endpoint = "the watched node";
        let since = *connection.waiting_since.get_or_insert_with(Instant::now);
        let received = timeout_at(since + SILENCE, read(&mut connection.events)).await;
        connection.waiting_since = None;
        match received {
            Ok(event) => event.map_err(|failure| error_from(failure, false, endpoint)),
            Err(_elapsed) => Err(ClientError::NoAnswer {
                endpoint: endpoint.to_owned(),
                why: "its heartbeats have stopped".to_owned(),
                effect: Effect::NotApplied,
            }),
        }
    }
}

async fn read(events: &mut Streaming<v1::WatchEvent>) -> Result<WatchEvent, Failure> {
    let event = events.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
    Ok(event.try_into()?)
}

/// Opens a stream and waits for its first checkpoint, without which it could not be resumed.
struct Open<'a>(&'a Watch);

impl Sendable for Open<'_> {
    type Response = Connection;

    fn writes(&self) -> bool {
        false
    }

    fn repeat(&self) -> Repeat {
        Repeat::Anywhere
    }

    fn kind(&self) -> Kind {
        Kind::Watch
    }

    fn send<'a>(
        &'a self,
        envelope: &'a Envelope<'_>,
        to: &'a connection::Connection,
    ) -> Asking<'a, Connection> {
        Box::pin(async move {
            let mut request = envelope.around::<v1::WatchRequest>(self.0.clone());
            // The timeout is for opening; a proxy would apply it to the whole stream.
            request.metadata_mut().remove("grpc-timeout");
            if self.0.deltas {
                request
                    .metadata_mut()
                    .insert(v1::WatchRequest::DELTAS, MetadataValue::from_static("true"));
            }
            let channel = to.watches.claim();
            let mut client = WatcherClient::new(Channel::clone(&channel))
                .max_decoding_message_size(envelope.answer_bytes);
            let mut events = client.watch(request).await?.into_inner();
            let first = Some(read(&mut events).await?);
            let opened = Instant::now();
            Ok(Connection { opened, first, events, waiting_since: None, _channel: channel })
        })
    }
}
