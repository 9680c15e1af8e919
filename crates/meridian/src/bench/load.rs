//! The clients: when they ask, and whom.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::args::BenchArgs;
use super::door::{Connection, Connector};
use super::figures::Figures;
use super::keys::{Op, Requests, hot};
use crate::cli::output::Failure;

/// Keys that one client writes at a time while filling.
const FILL_BATCH: usize = 64;

/// The pause before a client that lost its connection tries the next address.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// A client that no address took for so long gives up, and the measurement with it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(15);

/// What a server gets beyond the time that a request may take: its own refusal should come first.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// When the measurement begins and ends, for all clients.
#[derive(Clone)]
struct Window {
    warm: Instant,
    end: Option<Instant>,
    /// Requests that may still be measured, where their number is given.
    left: Option<Arc<AtomicU64>>,
}

impl Window {
    /// Whether another batch of this size may be sent at `now`.
    fn is_open(&self, now: Instant, batch: u64) -> bool {
        if self.end.is_some_and(|end| now >= end) {
            return false;
        }
        match &self.left {
            Some(left) if now >= self.warm => left
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(batch.min(n)))
                .is_ok_and(|before| before > 0),
            _ => true,
        }
    }
}

/// Runs the load. `each` hears what all clients saw in each interval, where there are any.
pub(super) async fn run(
    args: &BenchArgs,
    connector: &Connector,
    mut each: impl FnMut(&Figures) -> Result<(), Failure>,
) -> Result<Figures, Failure> {
    let hot = hot(args);
    let mut connections = Vec::new();
    for number in 0..args.clients {
        connections.push(connector.connect(args, number).await?);
    }
    let shared = Arc::new((args.clone(), connector.clone()));
    let begin = Instant::now();
    let warm = begin + args.warmup;
    let window = Window {
        warm,
        end: args.requests.is_none().then(|| warm + args.duration),
        left: args.requests.map(|requests| Arc::new(AtomicU64::new(requests))),
    };
    let (mut clients, mut seen) = (JoinSet::new(), Vec::new());
    for (connection, number) in connections.into_iter().zip(0u32..) {
        let figures = Arc::new(Mutex::new(Figures::new()?));
        seen.push(Arc::clone(&figures));
        let client = Client {
            shared: Arc::clone(&shared),
            number,
            connection,
            requests: Requests::new(args, u64::from(number), hot),
            window: window.clone(),
            pipeline: args.pipeline as usize,
            due: args.rate.map(|rate| Due::new(rate, args, number, begin)),
            figures,
        };
        clients.spawn(client.run());
    }
    let mut all = Figures::new()?;
    let mut since = warm;
    loop {
        let next = args.every.map(|every| since + every);
        let ended = tokio::select! {
            biased;
            ended = clients.join_next() => ended,
            () = sleep_until(next.unwrap_or(since)), if next.is_some() => {
                let part = take(&seen, since)?;
                since += Duration::from_secs_f64(part.seconds);
                each(&part)?;
                all.add(&part)?;
                continue;
            }
        };
        let Some(client) = ended else { break };
        client.map_err(anyhow::Error::from)??;
    }
    let rest = take(&seen, since)?;
    if args.every.is_some() && rest.answered() + rest.failed() > 0 {
        each(&rest)?;
    }
    all.add(&rest)?;
    all.seconds = window.warm.elapsed().as_secs_f64();
    Ok(all)
}

/// What all clients saw since the last time.
fn take(seen: &[Arc<Mutex<Figures>>], since: Instant) -> Result<Figures, Failure> {
    let mut part = Figures::new()?;
    for figures in seen {
        let figures = std::mem::replace(&mut *figures.lock(), Figures::new()?);
        part.add(&figures)?;
    }
    part.seconds = since.elapsed().as_secs_f64();
    Ok(part)
}

/// When an open-loop client's batches are due: evenly, and the clients staggered.
#[derive(Clone, Copy, Debug)]
struct Due {
    first: Instant,
    every: Duration,
    number: u32,
}

impl Due {
    fn new(rate: u64, args: &BenchArgs, client: u32, begin: Instant) -> Self {
        let batches = u128::from(rate) * 1_000;
        let in_all = u128::from(args.clients) * u128::from(args.pipeline) * 1_000_000_000_000;
        let nanos = u64::try_from(in_all / batches).unwrap_or(u64::MAX);
        let every = Duration::from_nanos(nanos);
        Self { first: begin + every / args.clients * client, every, number: 0 }
    }

    /// As [`Self::next`]; what was left undone while warming up is not made up for afterwards.
    fn next_after_warm_up(&mut self, now: Instant, warm: Instant) -> Instant {
        let mut due = self.next();
        while now >= warm && due < warm {
            due = self.next();
        }
        due
    }

    fn next(&mut self) -> Instant {
        let due = self.first + self.every * self.number;
        self.number = self.number.saturating_add(1);
        due
    }
}

struct Client {
    shared: Arc<(BenchArgs, Connector)>,
    /// Which address it is connected to: clients take them in turn.
    number: u32,
    connection: Connection,
    requests: Requests,
    window: Window,
    pipeline: usize,
    due: Option<Due>,
    /// Locked by whoever prints intervals as well, now and then.
    figures: Arc<Mutex<Figures>>,
}

impl Client {
    async fn run(mut self) -> Result<(), Failure> {
        let (mut ops, mut answers) = (Vec::with_capacity(self.pipeline), Vec::new());
        let patience = self.shared.0.connect.timeout() + ANSWER_GRACE;
        loop {
            let start = self.start().await;
            if !self.window.is_open(Instant::now(), self.pipeline as u64) {
                self.figures.lock().unsent += self.unsent(start);
                return Ok(());
            }
            ops.clear();
            ops.extend((0..self.pipeline).map(|_| self.requests.next()));
            let ran = timeout(patience, self.connection.run(&ops, &mut answers)).await;
            let end = Instant::now();
            if start >= self.window.warm {
                let mut figures = self.figures.lock();
                let lost = ops.len() - answers.len();
                for (op, answer) in ops.iter().zip(answers.drain(..)) {
                    match answer {
                        Ok(()) => figures.record(*op, end - start),
                        Err(name) => figures.fail(name, 1),
                    }
                }
                if lost > 0 {
                    figures.fail("connection lost".to_owned(), lost as u64);
                }
            }
            if !matches!(ran, Ok(Ok(()))) {
                self.connect_again().await?;
            }
        }
    }

    /// Goes on at the next address, as a client of a cluster does.
    async fn connect_again(&mut self) -> Result<(), Failure> {
        let (args, connector) = &*self.shared;
        let since = Instant::now();
        loop {
            self.number = self.number.wrapping_add(1);
            match timeout(args.connect.timeout(), connector.connect(args, self.number)).await {
                Ok(Ok(connection)) => {
                    self.connection = connection;
                    return Ok(());
                }
                Ok(Err(failure)) if since.elapsed() >= GIVE_UP_AFTER => return Err(failure),
                Err(_elapsed) if since.elapsed() >= GIVE_UP_AFTER => {
                    let why = format!("no node responded for {} s", GIVE_UP_AFTER.as_secs());
                    return Err(Failure::Unreachable(why));
                }
                Ok(Err(_)) | Err(_) => sleep(RECONNECT_PAUSE).await,
            }
        }
    }

    /// Requests of the measured time that this one, due at `start`, and those after it are.
    fn unsent(&self, start: Instant) -> u64 {
        let (Some(due), Some(end)) = (&self.due, self.window.end) else { return 0 };
        match end.checked_duration_since(start) {
            Some(late) if !late.is_zero() => {
                let batches = late.as_nanos().div_ceil(due.every.as_nanos().max(1));
                u64::try_from(batches).unwrap_or(u64::MAX).saturating_mul(self.pipeline as u64)
            }
            _ => 0,
        }
    }

    /// When the next batch counts from.
    async fn start(&mut self) -> Instant {
        let Some(due) = &mut self.due else { return Instant::now() };
        let due = due.next_after_warm_up(Instant::now(), self.window.warm);
        if due <= Instant::now() {
            // The client was kept busy: what is late is the server's doing.
            return due;
        }
        sleep_until(due).await;
        Instant::now()
    }
}

/// Writes every key once.
pub(super) async fn fill(args: &BenchArgs, connector: &Connector) -> Result<(), Failure> {
    let next = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for number in 0..args.clients {
        let mut connection = connector.connect(args, number).await?;
        let (next, keys) = (Arc::clone(&next), args.keys);
        clients.spawn(async move {
            let mut answers = Vec::new();
            loop {
                let first = next.fetch_add(FILL_BATCH as u64, Ordering::Relaxed);
                if first >= keys {
                    return Ok::<_, Failure>(());
                }
                let last = keys.min(first + FILL_BATCH as u64);
                let ops: Vec<Op> = (first..last).map(Op::Put).collect();
                connection.run(&ops, &mut answers).await?;
                if let Some(Err(why)) = answers.iter().find(|answer| answer.is_err()) {
                    return Err(Failure::No(format!("--fill failed to write a key: {why}")));
                }
            }
        });
    }
    while let Some(client) = clients.join_next().await {
        client.map_err(anyhow::Error::from)??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[derive(Parser)]
    #[command(arg(clap::arg!(--json)))]
    struct Line {
        #[command(flatten)]
        bench: BenchArgs,
    }

    /// Answers every command of one write with one `+OK`, on each connection so many times.
    async fn serve(answers: usize) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut read = [0; 4_096];
                    for _ in 0..answers {
                        if stream.read(&mut read).await.unwrap() == 0 {
                            return;
                        }
                        stream.write_all(b"+OK\r\n").await.unwrap();
                    }
                });
            }
        });
        at
    }

    #[tokio::test]
    async fn who_loses_a_connection_goes_on_at_the_next_address() {
        let (breaks, lasts) = (serve(3).await.to_string(), serve(usize::MAX).await.to_string());
        let line = format!(
            "bench --address {breaks},{lasts} --clients 1 --gets 0 --requests 10 --every 1h"
        );
        let args = Line::parse_from(line.split_whitespace()).bench;
        let args = BenchArgs { warmup: Duration::ZERO, ..args };
        let connector = Connector::new(&args).await.unwrap();
        let mut parts = Vec::new();
        let figures = run(&args, &connector, |part| {
            parts.push((part.answered(), part.failed()));
            Ok(())
        });
        let figures = figures.await.unwrap();
        assert_eq!(parts, [(9, 1)], "what is left in the end is an interval, too");
        assert_eq!((figures.answered(), figures.errors["connection lost"]), (9, 1));
    }

    #[test]
    fn a_number_of_requests_is_given_out_once() {
        let now = Instant::now();
        let left = Some(Arc::new(AtomicU64::new(10)));
        let window = Window { warm: now, end: None, left };
        let open = (0..10).filter(|_| window.is_open(now, 4)).count();
        assert_eq!(open, 3, "4 + 4 + the last 2 as part of a batch");
        let ended = Window { end: Some(now), left: None, ..window };
        assert!(!ended.is_open(now, 1));
    }

    #[test]
    fn warming_up_uses_up_no_requests() {
        let now = Instant::now();
        let left = Arc::new(AtomicU64::new(1));
        let warm = now + Duration::from_secs(1);
        let window = Window { warm, end: None, left: Some(Arc::clone(&left)) };
        assert!(window.is_open(now, 1) && window.is_open(now, 1));
        assert!(window.is_open(warm, 1) && !window.is_open(warm, 1));
    }

    #[test]
    fn an_open_loop_is_due_at_fixed_times() {
        let begin = Instant::now();
        let mut due = Due { first: begin, every: Duration::from_millis(3), number: 0 };
        let times: Vec<_> = (0..3).map(|_| due.next() - begin).collect();
        assert_eq!(times, [0, 3, 6].map(Duration::from_millis));
        let warm = begin + Duration::from_millis(20);
        assert_eq!(due.next_after_warm_up(warm, warm) - begin, Duration::from_millis(21));
        assert_eq!(due.next_after_warm_up(begin, warm) - begin, Duration::from_millis(24));
    }
}
