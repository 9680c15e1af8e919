//! The write pipeline: it turns a command into deltas, and brings those to a consistency level.
//!
//! ```text
//!                                             ┌─ direct, offer ─┐
//! 1 admit ─▶ 2 plan ─▶ 3 route ─▶ 4 order ────┼─ vote ──────────┼─▶ 5 replicate ─▶ replicas, hints
//!                                             ├─ paxos ─────────┤
//!                                             └─ batchlog ──────┘
//! ```
//!
//! 1. **Admit** a batch of commands and open its session (`batch`). An overloaded node refuses it here,
//!    before any work.
//! 2. **Plan** each command (`plan`, `validate`): check its limits, and choose a strategy from the
//!    table's policy and the level. Reads share these two steps, and then continue in `read`.
//! 3. **Route** it to the replica that executes it, and to another if that one fails (`route`). A
//!    forwarded command enters at step 1 there, and is never forwarded again. An atomic batch stays with
//!    its coordinator, which routes its parts (`atomic`).
//! 4. **Order** it among the other writes of its keys (`commit`, `order`). The ordering evaluates the
//!    command at that place, and produces deltas: each has a dot, which names it for ever, and a context,
//!    which names what it replaces.
//! 5. **Replicate** the deltas (`replicate`). This one function sends them, counts acknowledgements,
//!    stores hints and answers. Folds, restores and collection mint their own deltas, and enter here.
//!
//! # Why it is safe
//!
//! **Only step 4 decides.** A replica joins a delta with its row, and a join is idempotent and
//! commutative. Step 5, hints and repair may therefore lose, repeat and reorder messages. To retry after
//! step 4 is to send the same deltas again, never to evaluate again. Before step 4, a write ID tells a
//! repeated command from a new one.
//!
//! **A dot names one write.** Deltas leave in step 5 only once their commit here is as durable as the
//! sync policy requires. If a crash can still lose that commit, the node restarts as a new incarnation,
//! whose dots differ. An offer or a proposal leaves earlier, and its dot stays held until it is settled.
//!
//! **An acknowledgement counts under one epoch.** A plan names the vnode's owners and their epoch, and
//! each replica checks that epoch after it has stored the deltas. A migration raises the epoch before it
//! pulls for the last time, so it finds every write that has counted. A refused group goes to the new
//! owners unchanged.
//!
//! **No replica is forgotten.** When step 5 ends, each replica has acknowledged, has a hint, or is left
//! to repair. If this node dies before that, the replica's vnode clock lacks the dot, and repair pulls it.
//!
//! **Errors do not understate.** An error says `not_applied` only if no attempt can have written anything.
//!
//! # Concurrency
//!
//! Each command runs on its caller's task, and each put is a machine with its own lock. What writes
//! share is atomic or locked by vnode, shard or stripe. `docs/internals/architecture.md` lists the
//! node-wide limits and logs that keep one lock.

mod atomic;
mod batch;
mod commit;
mod drain;
mod evaluate;
mod folding;
mod group;
mod guarded;
mod long_contexts;
mod order;
mod partial_contexts;
mod plan;
mod put_contexts;
mod replicate;
mod route;
mod scope;
mod serial_batch;
mod sibling_caps;
mod survey;
mod validate;

pub(crate) use atomic::AtomicBatches;
pub(crate) use batch::{Batch, Mode, Replies, RequestPath};
pub(crate) use commit::Committer;
pub(crate) use drain::Drain;
pub(crate) use evaluate::RowEvaluator;
pub(crate) use folding::{Aging, Folder, Summariser};
pub(crate) use group::Group;
pub(crate) use long_contexts::LongContexts;
pub(crate) use order::{
    BatchCoordinator, Batchlog, Claims, DirectWrites, DisplacedValues, Follower, HoldResolver,
    Homes, IntentCalls, Intents, LeaderRouter, Leadership, Led, LedWrites, LoggedWrites, Offers,
    PendingWrites, Prober, Receipts, ReplicatedParts, Sequencer, SerialOps, SerialUpkeep,
    StagedBatches, Stager, TableCreator, Turn, Work, companion_of, quorum_of, refused, scope_of,
    undecided, unreplicated,
};
pub(crate) use partial_contexts::PartialContexts;
pub(crate) use plan::{Planner, is_serial_assignment, only_command};
pub(crate) use put_contexts::PutContexts;
pub(crate) use replicate::{LocalState, WriteCoordinator};
pub(crate) use route::Dispatcher;
pub(crate) use scope::Origin;
pub(crate) use serial_batch::SerialBatches;
pub(crate) use sibling_caps::SiblingCaps;
pub(crate) use survey::Surveyor;
pub(crate) use validate::Validator;
