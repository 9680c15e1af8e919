//! Replies come in order, and what touches one key never runs at the same time.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures::task::noop_waker;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::connection::tests::plan_of;

const ENVELOPE: Envelope = Envelope { protocol: Protocol::Resp2, silent: false };

fn get(key: u8) -> Plan {
    plan_of(&format!("GET {key}"))
}

fn put(key: u8) -> Plan {
    plan_of(&format!("SET {key} v"))
}

fn claim(plan: &Plan, keys: &mut Vec<u64>) -> bool {
    keys.clear();
    plan.each_key(|key| keys.push(xxh3_64(key)));
    plan.writes()
}

/// Which commands may end, and which run.
#[derive(Default)]
struct Gate {
    open: Vec<bool>,
    running: Vec<(usize, Bytes, bool)>,
    wakers: Vec<Waker>,
}

impl Gate {
    fn shut(commands: usize) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { open: vec![false; commands], ..Self::default() }))
    }

    fn open(&mut self, n: usize) {
        self.open[n] = true;
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

/// Command `n`, which ends when it is let.
fn gated(gate: Arc<Mutex<Gate>>, n: usize, plan: &Plan) -> impl Future<Output = Reply> + use<> {
    let mut key = Bytes::new();
    plan.each_key(|k| key = Bytes::copy_from_slice(k));
    let writes = plan.writes();
    let mut begun = false;
    std::future::poll_fn(move |cx| {
        let mut gate = gate.lock();
        if !begun {
            begun = true;
            for (_, other, other_writes) in &gate.running {
                assert!(*other != key || !(writes || *other_writes), "two at once on {key:?}");
            }
            gate.running.push((n, key.clone(), writes));
        }
        if gate.open[n] {
            gate.running.retain(|(other, ..)| *other != n);
            return Poll::Ready(Reply::count(n));
        }
        gate.wakers.push(cx.waker().clone());
        Poll::Pending
    })
}

/// Starts work as a connection does.
fn start(
    pipeline: &mut Pipeline<'_>,
    claim: Claim<'_>,
    plan: impl Future<Output = Reply> + Send + 'static,
    out: &mut BytesMut,
) {
    let mut plan = Box::pin(plan);
    match plan.as_mut().poll(&mut Context::from_waker(pipeline.next_waker())) {
        Poll::Ready(reply) => pipeline.reply(ENVELOPE, reply, out),
        Poll::Pending => pipeline.add(ENVELOPE, claim, plan),
    }
}

fn answers(out: &BytesMut) -> Vec<usize> {
    let text = std::str::from_utf8(out).unwrap();
    text.split_terminator("\r\n").map(|line| line[1..].parse().unwrap()).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Read(u8),
    Write(u8),
    End(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..4u8).prop_map(Step::Read),
        (0..4u8).prop_map(Step::Write),
        any::<prop::sample::Index>().prop_map(Step::End),
    ]
}

proptest! {
    /// Ends commands in any order; whatever may start is started in the order of the stream.
    #[test]
    fn answers_are_in_order_and_keys_are_used_one_at_a_time(
        steps in prop::collection::vec(step(), 0..60)
    ) {
        let gate = Arc::new(Mutex::new(Gate::default()));
        let (mut pipeline, mut waiting) = (Pipeline::new(PipelineOrder::Unordered), VecDeque::new());
        let (mut out, mut keys) = (BytesMut::new(), Vec::new());
        let waker = noop_waker();
        let mut cx = Context::from_waker(&waker);
        let mut advance = |waiting: &mut VecDeque<(usize, Plan)>| {
            let _ = pipeline.poll_ended(&mut cx);
            pipeline.write_replies(&mut out);
            while let Some((n, plan)) = waiting.pop_front() {
                if pipeline.must_wait(&plan) {
                    waiting.push_front((n, plan));
                    break;
                }
                let writes = claim(&plan, &mut keys);
                let claim = Claim { keys: &keys, writes, is_sequenced: false, is_applied: false, commands: 1 };
                let run = gated(gate.clone(), n, &plan);
                start(&mut pipeline, claim, run, &mut out);
            }
        };
        let mut count = 0;
        for step in steps {
            match step {
                Step::Read(key) | Step::Write(key) => {
                    let write = matches!(step, Step::Write(_));
                    let plan = if write { put(key) } else { get(key) };
                    gate.lock().open.push(false);
                    waiting.push_back((count, plan));
                    count += 1;
                }
                Step::End(_) if count == 0 => {}
                Step::End(which) => gate.lock().open(which.index(count)),
            }
            advance(&mut waiting);
        }
        (0..count).for_each(|n| gate.lock().open(n));
        for _ in 0..=count {
            advance(&mut waiting);
        }
        prop_assert!(pipeline.is_idle() && pipeline.len() == 0);
        prop_assert_eq!(answers(&out), (0..count).collect::<Vec<_>>());
    }
}

#[test]
fn reads_of_one_key_run_at_the_same_time_and_a_write_waits() {
    let gate = Gate::shut(2);
    let waker = noop_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut pipeline, mut out, mut keys) =
        (Pipeline::new(PipelineOrder::Unordered), BytesMut::new(), Vec::new());
    let first = get(1);
    let writes = claim(&first, &mut keys);
    let run = gated(gate.clone(), 0, &first);
    start(
        &mut pipeline,
        Claim { keys: &keys, writes, is_sequenced: false, is_applied: false, commands: 1 },
        run,
        &mut out,
    );
    assert!(!pipeline.must_wait(&get(1)));
    assert!(pipeline.must_wait(&put(1)));
    assert!(!pipeline.must_wait(&put(2)));
    // An answer that is there waits for the one before it.
    pipeline.reply(ENVELOPE, Reply::count(1), &mut out);
    assert!(out.is_empty());
    gate.lock().open(0);
    assert!(pipeline.poll_ended(&mut cx).is_ready());
    pipeline.write_replies(&mut out);
    assert_eq!(answers(&out), [0, 1]);
    assert!(!pipeline.must_wait(&put(1)));
}

#[test]
fn a_command_with_many_keys_runs_alone() {
    let many = || plan_of(&(0..100).fold("DEL".to_owned(), |line, n| format!("{line} {n}")));
    let gate = Gate::shut(2);
    let waker = noop_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut pipeline, mut out, mut keys) =
        (Pipeline::new(PipelineOrder::Unordered), BytesMut::new(), Vec::new());
    assert!(!pipeline.must_wait(&many()));
    let writes = claim(&many(), &mut keys);
    let run = gated(gate.clone(), 0, &many());
    start(
        &mut pipeline,
        Claim { keys: &keys, writes, is_sequenced: false, is_applied: false, commands: 1 },
        run,
        &mut out,
    );
    assert!(pipeline.must_wait(&get(200)) && pipeline.must_wait(&many()));
    gate.lock().open(0);
    assert!(pipeline.poll_ended(&mut cx).is_ready());
    assert!(!pipeline.must_wait(&get(200)));
}

#[test]
fn by_default_no_commands_overlap() {
    let gate = Gate::shut(2);
    let waker = noop_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut pipeline, mut out) = (Pipeline::new(PipelineOrder::default()), BytesMut::new());
    for (n, first) in [get(1), put(1)].into_iter().enumerate() {
        let claim = Claim {
            keys: &[],
            writes: first.is_exclusive(),
            is_sequenced: false,
            is_applied: false,
            commands: 1,
        };
        start(&mut pipeline, claim, gated(gate.clone(), n, &first), &mut out);
        assert!(pipeline.must_wait(&put(2)));
        assert!(pipeline.must_wait(&get(2)));
        gate.lock().open(n);
        assert!(pipeline.poll_ended(&mut cx).is_ready());
        assert!(!pipeline.must_wait(&put(2)));
    }
}

#[test]
fn a_pop_follows_a_sequenced_write_and_a_move_does_not() {
    let (mut pipeline, mut out) = (Pipeline::new(PipelineOrder::default()), BytesMut::new());
    let claim =
        Claim { keys: &[], writes: true, is_sequenced: true, is_applied: false, commands: 1 };
    start(&mut pipeline, claim, gated(Gate::shut(1), 0, &put(0)), &mut out);
    assert!(!pipeline.must_wait(&plan_of("LPOP a")));
    assert!(pipeline.must_wait(&plan_of("LMOVE a b LEFT LEFT")));
}

#[test]
fn only_writes_follow_a_sequenced_write() {
    let gate = Gate::shut(3);
    let waker = noop_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut pipeline, mut out) = (Pipeline::new(PipelineOrder::default()), BytesMut::new());
    for (key, is_sequenced) in [(0, true), (1, true), (2, false)] {
        let claim = Claim { keys: &[], writes: true, is_sequenced, is_applied: false, commands: 1 };
        start(&mut pipeline, claim, gated(gate.clone(), key.into(), &put(key)), &mut out);
        assert_eq!(pipeline.must_wait(&put(9)), !is_sequenced);
        assert!(pipeline.must_wait(&get(9)));
    }
    for (n, must_wait) in [(1, true), (2, false)] {
        gate.lock().open(n);
        assert!(pipeline.poll_ended(&mut cx).is_ready());
        assert_eq!(pipeline.must_wait(&put(9)), must_wait);
        assert!(pipeline.must_wait(&get(9)));
    }
    gate.lock().open(0);
    assert!(pipeline.poll_ended(&mut cx).is_ready());
    pipeline.write_replies(&mut out);
    assert_eq!(answers(&out), [0, 1, 2]);
    assert!(!pipeline.must_wait(&get(9)));
}
