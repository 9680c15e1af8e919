//! Layouts that change under load: this node's part in it ([`Moves`]), and the watch over the whole
//! ([`Steward`]). The rules themselves are in [`Tenure`]. `docs/internals/topology-changes.md` has the argument.

mod agreement;
mod message;
#[cfg(test)]
mod model;
mod moves;
mod peers;
mod record;
mod steward;
mod tenure;

pub use agreement::{Agreement, LayoutKnowledge};
pub use message::{MovesReply, MovesRequest};
pub use moves::{Moves, MovesAction, MovesEvent, Own, Place, Report, Targets};
pub use steward::{Progress, Steward, StewardAction, StewardEvent};
pub use tenure::{Scene, Source, Tenure};
