//! Records the spans of sampled requests until an exporter takes them.
//!
//! A request has no task of its own to carry a context: its machine is stepped by whichever task
//! brings an event. The tracer therefore finds a request's span by the request's id.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;

/// The capacity of the queue of finished spans. Further spans are dropped and counted.
const MAX_QUEUED: usize = 8_192;

/// A table by request id remembers at least this many entries, and at most twice as many.
const REMEMBERED: usize = 8_192;

/// Identifies a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace id.
    pub trace: u128,
    /// The span id.
    pub span: u64,
}

/// One node's part in a request.
#[derive(Clone, Debug)]
pub struct TraceSpan {
    /// Its ids.
    pub context: SpanContext,
    /// The id of its parent span.
    pub parent: Option<u64>,
    /// The operation.
    pub name: &'static str,
    /// When it started.
    pub start: SystemTime,
    /// When it ended.
    pub end: SystemTime,
    /// Its attributes, which never hold a key or a value.
    pub attributes: Vec<(&'static str, String)>,
    /// The kind of error with which it ended.
    pub error: Option<&'static str>,
}

/// One node's traces. Until it is enabled, each method costs one atomic load.
#[derive(Default)]
pub struct Tracer(OnceLock<Mutex<State>>);

#[derive(Default)]
struct State {
    one_in: u64,
    seed: u64,
    spans_started: u64,
    /// The `traceparent` of each request; `None` if the client decided against sampling.
    incoming: Recent<u128, Option<SpanContext>>,
    /// The parent of the messages that this node sends for each request. It outlives its span,
    /// because replication and read repair continue after the reply.
    current: Recent<u128, SpanContext>,
    /// The spans of peers' requests that have no reply yet, by request id and call number.
    unanswered: Recent<(u128, u64), TraceSpan>,
    finished: Vec<TraceSpan>,
    dropped: u64,
}

impl Tracer {
    /// Starts recording one in `one_in` of the requests without a `traceparent`, or none for 0.
    /// `seed` must be random, so that nodes choose different span ids.
    pub fn enable(&self, one_in: u64, seed: u64) {
        self.0.get_or_init(|| Mutex::new(State { one_in, seed, ..State::default() }));
    }

    /// Whether [`Self::enable`] was called.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.get().is_some()
    }

    /// Makes a request part of its client's trace. An invalid header is ignored.
    pub fn continue_trace(&self, request: u128, traceparent: &[u8]) {
        if let Some((parent, sampled)) = parse_traceparent(traceparent)
            && let Some(mut state) = self.state()
        {
            state.incoming.insert(request, sampled.then_some(parent));
        }
    }

    /// Starts the span of a client's request, if it is sampled. A new trace has the request's id.
    #[must_use]
    pub fn start(&self, request: u128, name: &'static str) -> Option<Box<TraceSpan>> {
        let mut state = self.state()?;
        let origin = match state.incoming.get(&request) {
            Some(parent) => parent.map(|parent| (parent.trace, Some(parent.span))),
            None => (hash(request).checked_rem(state.one_in) == Some(0))
                .then_some((request.max(1), None)),
        };
        let Some((trace, parent)) = origin else {
            state.current.remove(&request);
            return None;
        };
        let span = state.new_span(trace, parent, name);
        state.current.insert(request, span.context);
        Some(Box::new(span))
    }

    /// Ends a span and queues it.
    pub fn finish(&self, span: TraceSpan, error: Option<&'static str>) {
        if let Some(mut state) = self.state() {
            state.finish(span, error);
        }
    }

    /// The parent of the messages that this node sends for a request, if it is sampled.
    #[must_use]
    pub fn current(&self, request: u128) -> Option<SpanContext> {
        self.state()?.current.get(&request).copied()
    }

    /// Starts the span of a peer's request. If the node `coordinates` it, the span replaces an
    /// earlier one as the parent of this node's messages.
    pub fn peer_asked(
        &self,
        (request, call): (u128, u64),
        parent: SpanContext,
        (name, coordinates): (&'static str, bool),
        peer: &str,
    ) {
        let Some(mut state) = self.state() else { return };
        let mut span = state.new_span(parent.trace, Some(parent.span), name);
        span.attributes.push(("meridian.peer", peer.to_owned()));
        if coordinates || state.current.get(&request).is_none_or(|it| it.trace != parent.trace) {
            state.current.insert(request, span.context);
        }
        state.unanswered.insert((request, call), span);
    }

    /// Ends the span that [`Self::peer_asked`] started, if there is one.
    pub fn peer_answered(&self, call: (u128, u64), error: Option<&'static str>) {
        if let Some(mut state) = self.state()
            && let Some(span) = state.unanswered.remove(&call)
        {
            state.finish(span, error);
        }
    }

    /// Takes the finished spans, and the number of those that found the queue full.
    #[must_use]
    pub fn take(&self) -> (Vec<TraceSpan>, u64) {
        let Some(mut state) = self.state() else { return (Vec::new(), 0) };
        (std::mem::take(&mut state.finished), std::mem::take(&mut state.dropped))
    }

    fn state(&self) -> Option<MutexGuard<'_, State>> {
        Some(self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl State {
    fn new_span(&mut self, trace: u128, parent: Option<u64>, name: &'static str) -> TraceSpan {
        self.spans_started += 1;
        let context = SpanContext { trace, span: hash((self.seed, self.spans_started)).max(1) };
        let start = now();
        TraceSpan { context, parent, name, start, end: start, attributes: Vec::new(), error: None }
    }

    fn finish(&mut self, span: TraceSpan, error: Option<&'static str>) {
        if self.finished.len() < MAX_QUEUED {
            self.finished.push(TraceSpan { end: now().max(span.start), error, ..span });
        } else {
            self.dropped += 1;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "collectors compare spans by the wall clock")]
fn now() -> SystemTime {
    SystemTime::now()
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The parent span and the sampling decision in a W3C `traceparent` header.
fn parse_traceparent(header: &[u8]) -> Option<(SpanContext, bool)> {
    let mut parts = str::from_utf8(header).ok()?.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let part = parts.next().filter(|it| it.len() == digits && it.bytes().all(is_hex))?;
        u128::from_str_radix(part, 16).ok()
    };
    let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Later versions may append fields.
    let is_valid = version != 0xff && (version > 0 || parts.next().is_none());
    let context = SpanContext { trace, span: u64::try_from(span).ok()? };
    (is_valid && trace != 0 && span != 0).then_some((context, flags & 1 == 1))
}

/// A map that forgets its older half when the younger one is full.
struct Recent<K, V> {
    young: BTreeMap<K, V>,
    old: BTreeMap<K, V>,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new() }
    }
}

impl<K: Ord, V> Recent<K, V> {
    fn insert(&mut self, key: K, value: V) {
        if self.young.len() >= REMEMBERED {
            self.old = std::mem::take(&mut self.young);
        }
        self.old.remove(&key);
        self.young.insert(key, value);
    }

    fn get(&self, key: &K) -> Option<&V> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        self.young.remove(key).or_else(|| self.old.remove(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_traceparents_decide_sampling() {
        let header = |version, span: u64, rest| format!("{version}-{:032x}-{span:016x}-{rest}", 7);
        let parent = SpanContext { trace: 7, span: 9 };
        for (text, expected) in [
            (header("00", 9, "01"), Some((parent, true))),
            (header("00", 9, "02"), Some((parent, false))),
            (header("01", 9, "03-more"), Some((parent, true))),
            (header("00", 9, "01-more"), None),
            (header("ff", 9, "01"), None),
            (header("00", 0, "01"), None),
            (header("00", 9, "+1"), None),
            (String::new(), None),
        ] {
            assert_eq!(parse_traceparent(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn a_share_of_the_requests_is_sampled_and_memory_is_bounded() {
        let tracer = Tracer::default();
        assert!(tracer.start(1, "get").is_none());
        tracer.enable(4, 1);
        for span in (0..100_000).filter_map(|request| tracer.start(request, "get")) {
            tracer.finish(*span, None);
        }
        let (spans, dropped) = tracer.take();
        assert_eq!(spans.len(), MAX_QUEUED);
        assert!((24_000..26_000).contains(&(dropped + MAX_QUEUED as u64)), "{dropped}");
        assert_eq!(tracer.current(spans[1].context.trace), None);
    }
}
