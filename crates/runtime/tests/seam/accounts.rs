//! A request's user and work travel between the nodes that serve it.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use meridian_service::account::{Account, Work};
use meridian_service::pool::Holder;
use meridian_service::{
    Audience, CreateTable, Interpreter, Program, Publication, Scan, Slot, Transaction,
};
use meridian_types::ConflictPolicy;

use super::*;

const ANN: Holder = Holder(7);

/// Charges Ann one key, and aborts if it is told to.
struct Charging;

impl Interpreter for Charging {
    fn run(&self, _: &TableName, job: &Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
        if let Some(account) = slot.account().filter(|it| it.holder() == ANN) {
            account.charge(Work { keys: 1, ..Work::default() });
        }
        match &job[..] {
            b"abort" => Err(RequestError::InvalidArgument { what: "job", why: String::new() }),
            _ => Ok(Bytes::new()),
        }
    }
}

/// Calls a node as Ann, and returns whether that succeeded and the work that it took.
fn as_ann<F: Future<Output = bool> + Send + 'static>(
    cluster: &Cluster,
    node: u32,
    call: impl FnOnce(Arc<Node>, CallContext) -> F,
) -> (bool, Work) {
    let node = Arc::clone(&cluster.nodes[&NodeId(node)]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
    let call = call(Arc::clone(&node), context);
    cluster.world.run(async move {
        let (account, mut call) = (Account::new(ANN), pin!(call));
        let polling = poll_fn(|cx| {
            let mut polled = Poll::Pending;
            node.on_account(&account, &mut || polled = call.as_mut().poll(cx));
            polled
        });
        (polling.await, account.work())
    })
}

#[test]
fn a_program_is_charged_once_through_any_node_even_if_it_aborts() {
    let cluster = Cluster::of(4);
    cluster.nodes.values().for_each(|node| node.set_interpreter(Arc::new(Charging)));
    let name: TableName = "geo.typed".parse().unwrap();
    let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
    let create = CreateTable { name: name.clone(), options, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
    let part = |key: &'static str, job: &'static str| {
        let program = Program::Commands(job.into());
        Transaction::new(name.clone(), vec![key.into()], program, ConsistencyLevel::Quorum)
    };
    for (node, job) in (1..=4).flat_map(|node| [(node, "run"), (node, "abort")]) {
        let (alone, parts) = (part("a", job), vec![part("a", "run"), part("b", "run")]);
        let (is_ok, work) = as_ann(&cluster, node, |node, context| async move {
            node.transact(context, alone).await.is_ok()
        });
        assert_eq!((is_ok, work.keys), (job == "run", 1), "{job} through node {node}");
        let (is_ok, work) = as_ann(&cluster, node, |node, context| async move {
            node.transact_all(context, parts).await.is_ok()
        });
        assert_eq!((is_ok, work.keys), (true, 2), "parts through node {node}");
    }
}

#[test]
fn a_scan_is_charged_for_the_rows_that_replicas_skip() {
    let cluster = Cluster::of(4);
    (0..50).for_each(|key| cluster.put(1, &key.to_string(), "v", ConsistencyLevel::All));
    let scan = Scan {
        table: cities(),
        cursor: None,
        limit: 100,
        prefix: "49".into(),
        with_values: false,
        consistency: ConsistencyLevel::Quorum,
    };
    let (is_ok, work) = as_ann(&cluster, 4, |node, context| async move {
        node.call(context, Request::Scan(scan)).await.is_ok()
    });
    assert_eq!((is_ok, work.examined), (true, 50));
}

/// The sizes of the messages that a node's listeners heard.
#[derive(Default)]
struct Heard(parking_lot::Mutex<Vec<usize>>);

impl Audience for Heard {
    fn hear(&self, said: &Publication) {
        self.0.lock().push(said.message.len());
    }
}

#[test]
fn a_user_who_awaits_the_most_answers_holds_up_only_its_own_messages() {
    const ALL_ROOM: usize = 8 << 20;
    let (cluster, heard) = (Cluster::of(3), Arc::new(Heard::default()));
    cluster.nodes[&NodeId(2)].attend(heard.clone());
    let node = &cluster.nodes[&NodeId(1)];
    let questions = [(ANN, ALL_ROOM), (ANN, 1), (Holder(8), 2), (ANN, 3)].map(|(holder, bytes)| {
        let message = vec![0; bytes].into();
        (Account::new(holder), Publication { channel: Bytes::new(), message, sharded: false })
    });
    let mut asking = Vec::from_iter(questions.iter().map(|(user, it)| (user, node.ask_all(it))));
    let mut poll_all = || {
        asking.retain_mut(|(account, answers)| {
            let (mut is_pending, cx) = (true, &mut Context::from_waker(Waker::noop()));
            node.on_account(account, &mut || is_pending = answers.as_mut().poll(cx).is_pending());
            is_pending
        });
        cluster.world.pass(100);
        std::mem::take(&mut *heard.0.lock())
    };
    let mut first = poll_all();
    first.sort_unstable();
    assert_eq!(first, [2, ALL_ROOM]);
    assert_eq!(poll_all(), [1, 3]);
}
