//! When the replicas of a new cluster answer reads.

use super::{Figure, FigureError, NO_CLIENTS, wait, world};
use crate::sim::Micros;
use crate::world::World;

/// Nine nodes in three datacenters start with empty disks: none of them can prove that it never had
/// anything before all have met (rule 10).
///
/// # Errors
/// See [`FigureError`].
pub fn begin() -> Result<Figure, FigureError> {
    let mut world = world("three-dc", Micros::from_secs(1), NO_CLIENTS, "")?;
    // Messages are counted from when somebody asks for the first time.
    let before = world.traffic();
    let started = world.now();
    let ready = wait(&mut world, "read availability on all replicas", World::answers_reads)?;
    let about =
        format!("{} nodes in three datacenters start for the first time", world.nodes().len());
    let mut figure = Figure::new("begin", about);
    figure.seconds("seconds until all replicas answer all reads", ready - started);
    figure.traffic(&world.traffic().since(&before));
    Ok(figure)
}
