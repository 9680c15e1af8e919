//! Power cuts at every sync point of a random history, before and after the sync takes effect, with
//! the unsynced bytes lost, kept or torn. The database reopens, under other random settings, with
//! a prefix of the history that has everything that was synced.

use std::path::Path;
use std::sync::Arc;

use meridian_vfs::{CrashChoice, Fs, MemFs};
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::common::DIR;
use crate::common::oracle::{State, Write, apply, batch, read_all, trees};
use crate::history::{Step, World, checkpoint_dir, explore, open};
use crate::random::{Coverage, Random};

struct Cut {
    disk: MemFs,
    what: String,
    /// Selects the settings for reopening.
    seed: u64,
}

/// Collects the disks that a power cut at any sync would leave.
fn watch(disk: &MemFs, seed: u64) -> Arc<Mutex<Vec<Cut>>> {
    let cuts = Arc::new(Mutex::new(Vec::new()));
    let (taken, random) = (cuts.clone(), Mutex::new(Random::new(seed)));
    disk.set_sync_hook(move |disk, point| {
        let random = &mut *random.lock();
        let torn = CrashChoice::Torn(random.number());
        let choice =
            random.pick(&[CrashChoice::LoseUnsynced, CrashChoice::KeepEverything, torn, torn]);
        let (disk, what) = (disk.crash_clone(choice), format!("{choice:?} at {point:?}"));
        disk.set_quota(None);
        taken.lock().push(Cut { disk, what, seed: random.number() });
    });
    cuts
}

impl Cut {
    /// A checkpoint that is a database at all is the whole one.
    fn check_checkpoint(&self, number: usize, expected: &State) {
        let dir = checkpoint_dir(number);
        if self.disk.exists(&Path::new(&dir).join("MANIFEST")).unwrap() {
            let opened = open(&self.disk, &dir, self.seed);
            let (db, _) = opened.unwrap_or_else(|cause| panic!("{}: {cause}", self.what));
            assert_eq!(read_all(&db, &db.snapshot()).unwrap(), *expected, "{}", self.what);
        }
    }

    fn check(&self, world: &World<'_>) {
        let Self { disk, what, seed } = self;
        let (db, _) = open(disk, DIR, *seed).unwrap_or_else(|cause| panic!("{what}: {cause}"));
        let mut state = read_all(&db, &db.snapshot()).unwrap();
        let is_prefix = world.versions.iter().any(|version| version.state == state);
        assert!(is_prefix, "{what}: no prefix with everything synced: {state:?}");
        // It goes on from there, and survives being killed at once.
        let writes = [Write::Put(0, 1, b"after".to_vec())];
        apply(&mut state, &writes);
        db.write(batch(&trees(&db), &writes)).unwrap();
        db.flush().unwrap();
        drop(db);
        let (db, _) = open(disk, DIR, !*seed).unwrap();
        assert_eq!(read_all(&db, &db.snapshot()).unwrap(), state, "{what}");
        db.verify().unwrap();
        world.checkpoints.iter().enumerate().for_each(|(n, state)| self.check_checkpoint(n, state));
    }
}

fn run(seed: u64, steps: &[Step], coverage: &Coverage) {
    let disk = MemFs::new();
    let cuts = watch(&disk, seed);
    let check_cuts = |world: &World<'_>| cuts.lock().drain(..).for_each(|cut| cut.check(world));
    let mut world = World::new(&disk, seed, coverage);
    assert!(!cuts.lock().is_empty());
    check_cuts(&world);
    for step in steps {
        world = world.step(step);
        check_cuts(&world);
    }
    world.end();
}

#[test]
fn every_cut_leaves_a_prefix_with_everything_synced() {
    let config = ProptestConfig {
        cases: meridian_sample::cases(64),
        source_file: Some(file!()),
        ..ProptestConfig::default()
    };
    explore(config, 25, run);
}
