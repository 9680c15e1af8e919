//! A run of two datacenters for the tests of the searches.

use std::sync::Arc;
use std::time::Duration;

use meridian_topology::Shape;
use meridian_types::{Millis, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::tap::Reader;
use super::{Log, Timeline, Traffic, shown};
use crate::fault::{Fault, NodeFault, WayFault, Ways};
use crate::history::{Findings, Gap};
use crate::live::Start;
use crate::proxy::Tap;

const SHAPE: &str = r#"
name = "test"
replication = { us = 1, eu = 1 }
datacenters = [
  { name = "us", nodes = [{ name = "us-1", rack = "a" }] },
  { name = "eu", nodes = [{ name = "eu-1", rack = "a" }] },
]
links = [{ between = ["us", "eu"], latency_ms = 40 }]
"#;

/// The datacenters are cut from 10 s to 20 s, and the clients of `us` from 15 s to 18 s. Otherwise
/// a write is known to have arrived within a second or two.
pub(super) struct Run {
    shape: Shape,
    pub(super) start: Start,
    pub(super) log: Arc<Mutex<Log>>,
    faults: [Fault; 2],
}

impl Run {
    pub(super) fn new() -> Self {
        let shape = Shape::parse(SHAPE).unwrap();
        let [us, eu] = ["us-1", "eu-1"].map(|it| shape.topology().node_named(it).unwrap());
        let ways = Ways { from: vec![us.id], to: vec![eu.id], both: true };
        let cut = Fault::Ways { ways, what: WayFault::Cut {} };
        let clients = Fault::Node { node: us.id, what: NodeFault::CutClients {} };
        let (ways, faults) = ([(us.dc, eu.dc), (eu.dc, us.dc)], [cut, clients]);
        let start = Start { instant: Instant::now(), wall: Millis(0) };
        let run = Self { shape, start, log: Arc::default(), faults };
        for asked in (0..10).chain(20..30).map(f64::from) {
            for way in ways {
                run.log.lock().journal.arrived(way, run.at(asked), run.at(asked + 0.5));
            }
        }
        run
    }

    /// Plays lines of a second, a datacenter, a process and Redis commands. A command gets `+OK`,
    /// or the reply after its `!`, or none if it ends with `?`. A command that begins with `/` is
    /// the path of a REST `POST` and its body. A line that ends with `?&` keeps its connection
    /// open, until a line with the command `&` gives it `+OK`. The command `x` closes the client's
    /// side of that connection. The clock must be paused.
    pub(super) async fn of(lines: &str) -> Self {
        let (run, mut waiting) = (Self::new(), Vec::<Reader>::new());
        for line in lines.split("; ") {
            let [second, dc, process, commands] = Vec::from_iter(line.splitn(4, ' '))[..] else {
                panic!("{line}")
            };
            tokio::time::advance(run.at(second.parse().unwrap()) - Instant::now()).await;
            if commands == "&" {
                waiting.remove(0).received(b"+OK\r\n");
                continue;
            } else if commands == "x" {
                waiting[0].sent(b"");
                continue;
            } else if commands.starts_with('/') {
                let (path, body) = commands.split_once(' ').unwrap_or((commands, ""));
                let length = body.len();
                run.http(dc, &format!("POST {path} HTTP/1.1\nContent-Length: {length}\n\n{body}"));
                continue;
            }
            let mut reader = run.connect(Traffic::Resp, dc, process.parse().ok());
            for command in commands.trim_end_matches('&').split(", ") {
                let (command, reply) = command.split_once('!').unwrap_or((command, "+OK"));
                reader.sent(format!("{}\r\n", command.trim_end_matches('?')).as_bytes());
                let reply = format!("{reply}\r\n");
                if !command.ends_with('?') {
                    reader.received(reply.as_bytes());
                } else if !commands.ends_with('&') {
                    reader.received(b"");
                }
            }
            waiting.extend(commands.ends_with('&').then_some(reader));
        }
        run
    }

    /// Plays a request that succeeds.
    pub(super) fn http(&self, dc: &str, request: &str) {
        let mut reader = self.connect(Traffic::Http, dc, None);
        reader.sent(request.replace('\n', "\r\n").as_bytes());
        reader.received(b"HTTP/1.1 204 No Content\r\n\r\n");
    }

    pub(super) fn node(&self, dc: &str) -> NodeId {
        self.shape.topology().node_named(&format!("{dc}-1")).unwrap().id
    }

    pub(super) fn connect(&self, traffic: Traffic, dc: &str, process: Option<u32>) -> Reader {
        Reader::new(traffic, self.node(dc), process, Arc::clone(&self.log))
    }

    pub(super) fn at(&self, seconds: f64) -> Instant {
        self.start.instant + Duration::from_secs_f64(seconds)
    }

    pub(super) fn timeline(&self) -> Timeline<'_> {
        let window = |fault, began, ended| (fault, self.at(began), self.at(ended));
        let faults = vec![window(&self.faults[0], 10.0, 20.0), window(&self.faults[1], 15.0, 18.0)];
        Timeline::new(&self.start, self.shape.topology(), faults)
    }

    pub(super) fn doubles(&self, default_ttl: Option<Duration>) -> (Vec<Findings>, Vec<Gap>) {
        self.log.lock().doubles(&self.timeline(), &|_| default_ttl, &|_| false, shown)
    }
}
