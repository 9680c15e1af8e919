//! Random histories under random settings, compared with a map after every step. A failure is
//! shrunk, printed and kept.

use meridian_lsm::Db;
use meridian_vfs::MemFs;
use proptest::prelude::*;

use crate::common::DIR;
use crate::common::oracle::{State, Write, batch, check, check_merged, trees};
use crate::history::{Step, World, checkpoint_dir, explore, open};
use crate::random::Coverage;

/// Opens a checkpoint beside the database, and changes it, which must not affect the database.
fn check_checkpoint(disk: &MemFs, dir: &str, seed: u64, expected: &State) {
    let (copy, recovery) = open(disk, dir, seed).unwrap();
    assert_eq!(recovery.torn_tail_bytes, 0);
    check(&copy, &copy.snapshot(), expected);
    copy.write(batch(&trees(&copy), &[Write::Delete(0, 0), Write::Put(1, 1, vec![9])])).unwrap();
    copy.compact("a").unwrap();
    copy.verify().unwrap();
}

fn check_no_file_is_left(disk: &MemFs, db: &Db) {
    db.finish_jobs().unwrap();
    let is_data = |extension| extension == "sst" || extension == "blob";
    let files = disk.files();
    let found =
        files.iter().filter(|(it, _)| it.starts_with(DIR) && it.extension().is_some_and(is_data));
    let of_tree = |tree: &meridian_lsm::TreeStats| {
        tree.blobs + tree.levels.iter().map(|level| level.tables).sum::<u64>()
    };
    assert_eq!(found.count() as u64, db.stats().trees.iter().map(of_tree).sum::<u64>());
}

fn run(seed: u64, steps: &[Step], coverage: &Coverage) {
    let disk = MemFs::new();
    let mut world = World::new(&disk, seed, coverage);
    for step in steps {
        world = world.step(step);
        if matches!(step, Step::Checkpoint) {
            let dir = checkpoint_dir(world.checkpoints.len() - 1);
            check_checkpoint(&disk, &dir, !seed, world.now());
        }
        check(&world.db, &world.db.snapshot(), world.now());
    }
    world.db.finish_jobs().unwrap();
    world.snapshots.iter().for_each(|(snapshot, then)| check(&world.db, snapshot, then));
    let (db, state) = world.end();
    if db.tree("extra").is_some() {
        db.drop_tree("extra").unwrap();
    }
    check_merged(&db, &state);
    check_no_file_is_left(&disk, &db);
}

#[test]
fn behaves_like_a_map() {
    let config = ProptestConfig {
        cases: meridian_sample::cases(1_024),
        source_file: Some(file!()),
        ..ProptestConfig::default()
    };
    explore(config, 60, run);
}
