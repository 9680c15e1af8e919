//! After the last fault: reads every object on every node until they agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::time::sleep;

use super::remote::Remote;
use super::run::Run;
use crate::check::{Contract, Report};
use crate::history::{Call, Command, DataType, Object, Op, Reply};
use crate::sim::Micros;
use crate::workload::commands::Target;

/// Objects that are read at the same time.
const CONCURRENCY: usize = 8;

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Rounds that an object gets even if its first one began after the deadline.
const MIN_ROUNDS: u32 = 3;

/// After this many objects have not converged, the rest is not read.
const MAX_DIVERGED: usize = 32;

/// The attempts to read a stream's group to its end.
const MAX_DELIVERIES: usize = 3 * Object::MAX_CALLS as usize;

/// The time that datacenters get to share a counter, even if its turn comes after the deadline.
const MIN_SHARING: Micros = Micros::from_secs(10);

/// Records the final reads and the time of convergence. Counts the objects in `read`.
pub(super) async fn wait(run: &Run, read: &AtomicU64) {
    let (healed, objects) = (run.history.lock().healed, run.objects.lock().all());
    let (deadline, unfinished) = (healed + run.scenario.heal, with_unknown_batches(run));
    // The newest objects are the most likely to differ, so they determine the time.
    let mut objects = objects;
    objects.sort_by_key(|object| std::cmp::Reverse(object.number));
    let reads = futures::stream::iter(objects)
        .map(|object| settle(run, object, unfinished.get(&object).map(Vec::as_slice), deadline));
    let mut reads = reads.buffer_unordered(CONCURRENCY);
    let (mut converged, mut diverged) = (healed, 0);
    while let Some(settled) = reads.next().await {
        read.fetch_add(1, Ordering::Relaxed);
        match settled {
            Some(at) => converged = converged.max(at),
            None => diverged += 1,
        }
        if diverged == MAX_DIVERGED || run.history.lock().incomplete.is_some() {
            return;
        }
    }
    run.history.lock().converged = (diverged == 0).then_some(converged);
    if diverged == 0 {
        let objects = futures::stream::iter(run.objects.lock().all());
        objects.for_each_concurrent(CONCURRENCY, |object| drain(run, object)).await;
        let deadline = run.now() + run.scenario.heal;
        let counters = futures::stream::iter(final_values(run));
        counters.for_each_concurrent(CONCURRENCY, |counter| sell_out(run, counter, deadline)).await;
    }
}

/// What is left of each bounded counter.
fn final_values(run: &Run) -> BTreeMap<Object, i64> {
    let value = |call: &Call| match (call.commands.as_slice(), call.result.as_deref()) {
        ([Command { data: DataType::Bounded, .. }], Ok([reply])) if call.is_final => {
            Some((call.object, reply.balance()))
        }
        _ => None,
    };
    run.history.lock().calls.iter().filter_map(value).collect()
}

/// Takes all that is left of a counter in one datacenter, and then tries to take one more in each.
async fn sell_out(run: &Run, (object, left): (Object, i64), deadline: Micros) {
    let nodes: BTreeMap<_, _> = run.members(None).into_iter().map(|it| (it.dc, it)).collect();
    let buyer = nodes.values().cycle().nth(object.number as usize);
    if let Some(buyer) = buyer.filter(|_| left > 0) {
        take(run, (object, left), buyer, deadline.max(run.now() + MIN_SHARING)).await;
    }
    for node in nodes.values() {
        take(run, (object, 1), node, Micros::ZERO).await;
    }
}

/// Retries while other datacenters hold the amount. Of those refusals, it records only the last.
async fn take(run: &Run, (object, amount): (Object, i64), node: &Remote, deadline: Micros) {
    let mut failures = 0;
    while run.history.lock().incomplete.is_none() {
        let times = (run.now(), run.scenario.workload.deadline);
        let next = run.objects.lock().take(object, amount, (node.id, node.dc), times);
        let Some((mut call, mut target)) = next else { return };
        call.result = target.run(node, &call.commands).await;
        call.ended = run.now();
        match call.result.as_deref() {
            Ok([Reply::NoneLeftHere]) if call.began < deadline => {}
            Ok(_) => return run.record(call),
            Err(_) => {
                failures += 1;
                run.record(call);
            }
        }
        if failures == Object::MAX_CALLS {
            run.abort(format!("cannot take the rest of counter c{}", object.number));
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Reads from a stream's group until it delivers nothing, and then its pending entries, because
/// replies may have been lost.
async fn drain(run: &Run, object: Object) {
    let nodes = run.members(None).into_iter().cycle().skip(object.number as usize);
    let mut command = Command { key: 0, data: DataType::Stream, op: Op::Pop };
    for node in nodes.take(MAX_DELIVERIES) {
        let times = (run.now(), run.scenario.workload.deadline);
        let next = run.objects.lock().delivery(object, command, (node.id, node.dc), times);
        let next = next.filter(|_| run.history.lock().incomplete.is_none());
        let Some((mut call, mut target)) = next else { return };
        let result = target.run(node, &call.commands).await;
        (call.result, call.ended) = (result.clone(), run.now());
        run.record(call);
        match result.as_deref() {
            Ok(_) if command == Command::REDELIVER => return,
            Ok([Reply::Elements(all)]) if all.is_empty() => command = Command::REDELIVER,
            Ok(_) => {}
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
    run.abort(format!("the group of stream c{} did not reach its end", object.number));
}

/// The calls of each object on which a multi-key call has an unknown outcome.
fn with_unknown_batches(run: &Run) -> BTreeMap<Object, Vec<Call>> {
    let history = run.history.lock();
    let is_open = |it: &&Call| {
        (it.commands.len() > 1 || Command::cross_slots(&it.commands))
            && it.result.is_err()
            && it.may_have_run()
    };
    let mut objects: BTreeMap<_, _> =
        history.calls.iter().filter(is_open).map(|call| (call.object, Vec::new())).collect();
    for call in &history.calls {
        if let Some(calls) = objects.get_mut(&call.object) {
            calls.push(call.clone());
        }
    }
    objects
}

/// Returns when the nodes came to agree, zero if they did at once, or `None` if they did not in time.
async fn settle(
    run: &Run,
    object: Object,
    calls: Option<&[Call]>,
    deadline: Micros,
) -> Option<Micros> {
    for round in 1.. {
        let nodes = run.members(None);
        let reads = join_all(nodes.into_iter().map(|node| read(run, object, node))).await;
        let reads: Vec<_> = reads.into_iter().flatten().collect();
        let first = &reads.first()?.0;
        let agree = first.result.is_ok() && reads.iter().all(|(it, _)| it.result == first.result);
        // Replicas can agree on half a batch until the batchlog completes it.
        let is_settled = agree && calls.is_none_or(|calls| is_whole(run, calls, first));
        let is_over = run.now() >= deadline && round >= MIN_ROUNDS;
        if is_settled || is_over || run.history.lock().incomplete.is_some() {
            let mut dcs = BTreeSet::new();
            for (mut call, target) in reads.into_iter().filter(|_| is_settled || is_over) {
                if dcs.insert(call.dc) || !agree {
                    run.objects.lock().finish(&mut call, target);
                    run.record(call);
                }
            }
            return agree.then(|| if round == 1 { Micros::ZERO } else { run.now() });
        }
        sleep(RETRY_AFTER).await;
    }
    None
}

async fn read(run: &Run, object: Object, node: &Remote) -> Option<(Call, Target)> {
    let times = (run.now(), run.scenario.workload.deadline);
    let (mut call, mut target) =
        run.objects.lock().final_read(object, (node.id, node.dc), times)?;
    call.result = target.read_each(node, &call.commands).await;
    call.ended = run.now();
    Some((call, target))
}

fn is_whole(run: &Run, calls: &[Call], read: &Call) -> bool {
    let facts = run.history.lock().tables.get(&read.object.table).map(|(_, facts)| facts.clone());
    let writes = calls.iter().filter(|call| !call.only_reads());
    let calls: Vec<_> = writes.chain([read]).cloned().collect();
    facts.is_none_or(|it| Contract::Atomicity.check(&calls, &it, &mut Report::default()).is_ok())
}
