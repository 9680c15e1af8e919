//! Measures replication lag: writes a key in one datacenter and polls it in another.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Expiry, Get, Put, PutItem};
use meridian_types::{ConsistencyLevel, DcId};

use super::remote::Remote;
use super::run::Run;
use crate::history::LagSample;
use crate::sim::Micros;

/// The time between probes, and between the samples of a probe that has not arrived.
const INTERVAL: Micros = Micros::from_secs(1);

/// The shortest pause between two reads. It grows to a quarter of the lag, which bounds the error.
const MIN_PAUSE: Micros = Micros::from_millis(20);

pub(super) async fn probe(run: Arc<Run>, from: DcId, to: DcId) {
    let (mut next, mut turn) = (Micros::ZERO, 0);
    let mut node = |dc| {
        turn += 1;
        let members = run.members(Some(dc));
        members.get(turn % members.len().max(1)).copied()
    };
    while run.wait_until(next).await {
        next = run.now() + INTERVAL;
        let key = Bytes::from(format!("{from}-{to}-{}", next.0));
        let Some(writer) = node(from) else { return };
        let written = run.now();
        if !write(&run, writer, &key).await {
            continue;
        }
        let mut sampled = written;
        loop {
            let Some(reader) = node(to) else { return };
            let (at, arrived) = (run.now(), read(&run, reader, &key).await);
            let lag = at - written;
            if arrived == Some(true) || arrived == Some(false) && at - sampled >= INTERVAL {
                run.history.lock().lag.push(LagSample { at, from, to, lag });
                sampled = at;
            }
            let pause = Micros(lag.0 / 4).clamp(MIN_PAUSE, INTERVAL);
            if arrived == Some(true) || !run.wait_until(run.now() + pause).await {
                break;
            }
        }
    }
}

async fn write(run: &Run, node: &Remote, key: &Bytes) -> bool {
    let (key, value) = (key.clone(), Some(Bytes::from_static(b"1")));
    let item = PutItem { key, value, expiry: Expiry::Never, context: None, write_id: None };
    let (table, consistency) = (run.probes.clone(), ConsistencyLevel::LocalQuorum);
    let put = Put { table, item, condition: None, consistency, with_context: false };
    node.grpc.put(put).await.is_ok()
}

/// Whether the key has arrived. `None` if the read failed.
async fn read(run: &Run, node: &Remote, key: &Bytes) -> Option<bool> {
    let (table, consistency) = (run.probes.clone(), ConsistencyLevel::LocalOne);
    let get = Get { table, key: key.clone(), consistency, with_context: false };
    node.grpc.get(get).await.ok().map(|got| !got.values.is_empty())
}
