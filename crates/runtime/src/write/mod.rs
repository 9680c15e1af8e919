//! The write pipeline.

mod atomic;
mod batch;
mod commit;
mod drain;
mod evaluate;
mod folding;
mod group;
mod order;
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
pub(crate) use commit::{Committer, LedWrites};
pub(crate) use drain::Drain;
pub(crate) use evaluate::RowEvaluator;
pub(crate) use folding::Folder;
pub(crate) use group::Group;
pub(crate) use order::{
    BatchCoordinator, Batchlog, Claims, DirectWrites, Follower, HoldResolver, IntentCalls, Intents,
    LeaderRouter, Leadership, Led, LoggedWrites, Offers, PendingWrites, Prober, ReplicatedParts,
    Sequencer, SerialOps, SerialUpkeep, StagedBatches, Stager, Turn, Work, quorum_of, refused,
    scope_of, undecided, unreplicated,
};
pub(crate) use plan::{Planner, is_serial_assignment, only_command};
pub(crate) use put_contexts::PutContexts;
pub(crate) use replicate::{LocalState, WriteCoordinator};
pub(crate) use route::Dispatcher;
pub(crate) use scope::Origin;
pub(crate) use serial_batch::SerialBatches;
pub(crate) use sibling_caps::SiblingCaps;
pub(crate) use survey::Surveyor;
pub(crate) use validate::Validator;
