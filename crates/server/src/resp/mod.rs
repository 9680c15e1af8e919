//! RESP2 and RESP3: Redis clients and tools, unchanged.
//!
//! `frame` cuts the stream into commands without copying; a file of `command` turns one into an
//! action and stops there; `execute` asks the service; `connection` keeps the answers in order.
//! A command with several steps travels to the leading replica, where `interpreter` runs it.

mod action;
mod args;
mod asking;
mod batch;
mod bitmap;
mod blocking;
mod channels;
mod clients;
mod command;
mod connection;
mod error;
mod execute;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod glob;
mod guard;
mod info;
mod interpreter;
mod key_count;
mod key_scan;
mod keys;
mod linger;
mod listener;
mod login;
mod many;
mod merge_faults;
mod perform;
mod pipeline;
mod program;
mod read_ahead;
mod reply;
mod reply_budget;
mod script;
mod series;
mod session;
mod shape;
mod shards;
mod slow;
mod transaction;
mod watch;
mod written;

use std::sync::Arc;

use meridian_telemetry::ScriptMetrics;
use tokio::net::TcpListener;

use crate::PipelineOrder;
use crate::front::Front;
use crate::listener::Hall;

/// As Redis says it.
const DOOR_FULL: &[u8] = b"-ERR max number of clients reached\r\n";

/// The door, also where it has two entrances: those who publish at one are heard at the other.
pub(crate) struct Resp(Arc<execute::Executor>);

impl Resp {
    /// Also installs the interpreter, which a node needs even if it has no RESP listener.
    pub(crate) fn new(front: Front, metrics: &ScriptMetrics, order: PipelineOrder) -> Self {
        let channels = Arc::new(channels::Channels::default());
        let interpreter = Arc::new(interpreter::RedisInterpreter::new(
            front.options.clone(),
            channels.clone(),
            metrics.clone(),
        ));
        front.set_interpreter(interpreter.clone());
        let executor = Arc::new(execute::Executor {
            front,
            order,
            channels: channels.clone(),
            interpreter,
            scripts: script::ScriptCache::new(metrics.clone()),
            databases: execute::Databases::default(),
            clients: clients::Clients::default(),
            tally: info::Tally::default(),
            slow: slow::SlowLog::default(),
        });
        let messages = script::PeerMessages { channels, executor: Arc::downgrade(&executor) };
        executor.front.attend(Arc::new(messages));
        Self(executor)
    }

    /// Lets clients in; `in_cluster` are those that look for each key's node.
    pub(crate) fn open(&self, hall: &Hall, listener: TcpListener, in_cluster: bool) {
        tokio::spawn(login::close_revoked(self.0.clone(), hall.stopping.clone()));
        let (inside, executor) = (hall.clone(), self.0.clone());
        let welcome = move |stream, peer| {
            connection::serve(stream, peer, in_cluster, executor.clone(), inside.clone())
        };
        hall.open(listener, welcome, DOOR_FULL);
    }
}
