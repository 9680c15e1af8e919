//! One opening of a database: check its recovery, run the threads, and close it or cut its power.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use meridian_lsm::{Db, Error, PrefixRule, Seqno, SyncPolicy, Tree, Workers};
use meridian_vfs::{CrashChoice, MemFs, SyncMoment};
use parking_lot::Mutex;

use crate::data::{
    HEAD_END, KEYS, LANE_BYTES, LANES, OVERWRITTEN, OWN, PLAIN, PREEMPT_ONE_IN, UNSORTED, config,
    head_len, name, pause, range,
};
use crate::lane::{Lane, collect};
use crate::oracle::{Change, Ledger};
use crate::random::{Coverage, Random};

/// What lasts from one round to the next.
#[derive(Default)]
pub struct Database {
    disk: MemFs,
    ledgers: [Mutex<Ledger>; LANES],
    /// The last write that the disk must have.
    promised: Seqno,
}

pub struct Round<'a> {
    pub db: Db,
    /// The shared ones.
    pub trees: Vec<Tree>,
    pub ledgers: &'a [Mutex<Ledger>; LANES],
    pub coverage: &'a Coverage,
    /// It gets half of all reads and writes.
    pub hot_tree: usize,
    /// Lanes rest before one in so many steps.
    pub rest_one_in: usize,
    /// One in so many puts is made large.
    pub large_one_in: usize,
    /// Thins out the steps that flush, without which memtables grow until they fill memory.
    pub upkeep_one_in: usize,
    disk: &'a MemFs,
    sync: SyncPolicy,
    fills_disk: bool,
    /// The disk fills up at the next sync of a file whose name ends like this.
    fills_after: Arc<Mutex<Option<&'static str>>>,
    /// The last write that must survive the death of the process.
    settled: AtomicU64,
    /// The last write that must survive a power cut.
    durable: AtomicU64,
    is_over: AtomicBool,
    is_cut: AtomicBool,
}

impl Database {
    pub fn round(&mut self, mut random: Random, coverage: &Coverage) {
        let round = self.open(&mut random, coverage);
        let torn = CrashChoice::Torn(random.number());
        let cuts = [CrashChoice::KeepEverything, CrashChoice::LoseUnsynced, torn];
        let cut = cuts.get(random.below(4)).copied();
        round.run(&mut random, cut.is_some());
        coverage.collect(&round.db);
        let (path, promised) = match cut {
            None => ("Close", round.close()),
            Some(CrashChoice::KeepEverything) => ("Kill", round.settled.load(SeqCst)),
            Some(_) => ("PowerCut", 0),
        };
        coverage.count(path, true);
        let promised = promised.max(round.durable.load(SeqCst)).max(round.db.durable_seqno());
        drop(round);
        self.disk = self.disk.crash_clone(cut.unwrap_or(CrashChoice::LoseUnsynced));
        self.promised = promised;
    }

    fn open<'a>(&'a self, random: &mut Random, coverage: &'a Coverage) -> Round<'a> {
        let (mut options, disk) = (random.options(2 << 10), Arc::new(self.disk.clone()));
        let mut configs = Vec::from_iter((0..OWN).map(|tree| config(0, tree, random)));
        // Independent limits would rarely leave all sealing to the limit on their total.
        if random.one_in(3) {
            options.memtable_total_bytes = 1 << 20;
            options.wal_segment_bytes += 4 << 20;
            options.wal_segment_age += Duration::from_secs(1);
            configs.iter_mut().for_each(|config| config.memtable_bytes += 1 << 20);
        }
        let sync = options.sync;
        let (db, recovery) = Db::open(disk, "/db".as_ref(), options, configs).unwrap();
        assert!(recovery.lost.is_empty() && recovery.lost_tables.is_empty(), "{recovery:?}");
        assert!(recovery.last_seqno >= self.promised, "{} is lost: {recovery:?}", self.promised);
        coverage.count("Replay", recovery.replayed_operations > 0);
        let trees = Vec::from_iter((0..OWN).map(|tree| db.tree(&name(0, tree)).unwrap()));
        for (lane, ledger) in self.ledgers.iter().enumerate() {
            let own = config(lane, OWN, &mut Random::new(recovery.last_seqno));
            let own = db.tree(&own.name).map(|_| db.create_tree(own).unwrap());
            let scan = |tree: &Tree| collect(tree.scan(range(lane), &db.snapshot())).unwrap();
            let mut found = Vec::from_iter(trees.iter().map(scan));
            found.push(own.as_ref().map_or_else(|| vec![None; KEYS], scan));
            ledger.lock().recover(recovery.last_seqno, own.is_some(), &found);
        }
        db.set_row_cache_bytes(random.limit::<u64>(0, 256) << 18);
        for tree in &trees[..PLAIN] {
            db.cache_rows(tree, head_len).unwrap();
            tree.set_partition_bits(random.pick(&[0, 4, 8]));
            if random.one_in(4) {
                db.filter_prefixes(tree, PrefixRule::new(random.limit(0, 2), HEAD_END)).unwrap();
            }
        }
        trees[OVERWRITTEN].buffer_overwrites(&LANE_BYTES);
        trees[UNSORTED].defer_sorting(random.limit(16, 10_000));
        Round {
            db,
            trees,
            ledgers: &self.ledgers,
            coverage,
            hot_tree: random.below(OWN),
            rest_one_in: random.pick(&[10, 1_000, 1_000]),
            large_one_in: random.pick(&[2, 10, 1_000]),
            upkeep_one_in: random.pick(&[1, 5, 50]),
            disk: &self.disk,
            sync,
            fills_disk: random.one_in(2),
            fills_after: Arc::default(),
            settled: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            is_cut: AtomicBool::new(false),
        }
    }
}

/// Ends the round for all threads when one ends, or panics.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

impl Round<'_> {
    pub fn is_over(&self) -> bool {
        self.is_over.load(SeqCst)
    }

    /// `Db::wait` has returned for this write.
    pub fn settled(&self, seqno: Seqno) {
        self.settled.fetch_max(seqno, SeqCst);
        if self.sync == SyncPolicy::Always {
            self.durable(seqno);
        }
    }

    pub fn durable(&self, seqno: Seqno) {
        self.durable.fetch_max(seqno, SeqCst);
    }

    /// Whether the engine has refused a call because the test fills the disk.
    pub fn is_refusal(&self, cause: &Error) -> bool {
        self.fills_disk && (cause.is_for_want_of_room() || matches!(cause, Error::Stalled { .. }))
    }

    /// Repeats a call while it is refused.
    pub fn insist<T>(&self, call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        loop {
            match call() {
                Err(cause) if self.is_refusal(&cause) && !self.is_cut.load(SeqCst) => {
                    self.back_off()
                }
                outcome => return outcome,
            }
        }
    }

    fn back_off(&self) {
        self.coverage.count("Refused", true);
        self.coverage.count("FullWal", self.db.is_log_full());
        std::thread::park_timeout(Duration::from_millis(2));
    }

    /// Repeats a step until the round is over.
    fn repeat(&self, mut step: impl FnMut() -> Result<(), Error>) {
        let _ends = Ends(&self.is_over);
        while !self.is_over() {
            match step() {
                Ok(()) => {}
                Err(_) if self.is_cut.load(SeqCst) => return,
                Err(cause) if self.is_refusal(&cause) => self.back_off(),
                Err(cause) => panic!("{cause}"),
            }
        }
    }

    /// Makes each sync take up to so many microseconds, and fills the disk after the chosen one.
    fn watch_syncs(&self, most_micros: usize) {
        let fills_after = self.fills_after.clone();
        self.disk.set_sync_hook(move |disk, point| {
            if point.moment == SyncMoment::Before {
                return pause(&mut Random::new(point.number), most_micros);
            }
            let mut chosen = fills_after.lock();
            if chosen.take_if(|end| point.path.to_string_lossy().ends_with(*end)).is_some() {
                disk.set_quota(Some(disk.used() + point.number % 64));
            }
        });
    }

    fn run(&self, random: &mut Random, cuts_power: bool) {
        self.watch_syncs(random.pick(&[0, 0, 200, 2_000]));
        PREEMPT_ONE_IN.store(random.pick(&[100, 300, 3_000, usize::MAX]), SeqCst);
        let threads = random.below(5);
        let workers = (threads > 0).then(|| Workers::start(&self.db, threads).unwrap());
        // Workers look for deleted data every five seconds.
        let most_ms = if random.one_in(16) { 8_000 } else { 1_500 };
        let length = Duration::from_millis(random.below(most_ms) as u64);
        std::thread::scope(|scope| {
            let mut fork = || Random::new(random.number());
            for number in 0..LANES {
                let (own_tree, snapshots) = (self.db.tree(&name(number, OWN)), Vec::new());
                let mut lane = Lane { round: self, number, random: fork(), own_tree, snapshots };
                scope.spawn(move || self.repeat(|| lane.step()));
            }
            let [mut maintenance, mut filling, mut polling] = [(); 3].map(|()| fork());
            scope.spawn(move || self.repeat(|| self.maintain(&mut maintenance)));
            if self.fills_disk {
                scope.spawn(move || self.repeat(|| self.fill_disk(&mut filling)));
            }
            if workers.is_none() {
                self.coverage.count("WithoutWorkers", true);
                scope.spawn(move || self.repeat(|| self.poll(&mut polling)));
            }
            self.wait(length);
            // A failed assertion of the engine must not be taken for an effect of the power cut.
            if cuts_power && self.db.poisoned().is_none() {
                self.is_cut.store(true, SeqCst);
                self.disk.cut_power();
            }
            self.is_over.store(true, SeqCst);
        });
        drop(workers);
        PREEMPT_ONE_IN.store(usize::MAX, SeqCst);
        self.disk.clear_sync_hook();
        let poison = self.db.poisoned().map(|cause| cause.to_string());
        let is_expected = |it: &String| self.is_cut.load(SeqCst) && !it.contains("panicked");
        assert!(poison.as_ref().is_none_or(is_expected), "{poison:?}");
    }

    /// Returns after this time, or when the round is over.
    fn wait(&self, time: Duration) {
        let start = Instant::now();
        while !self.is_over() && start.elapsed() < time {
            std::thread::park_timeout(time.min(Duration::from_millis(5)));
        }
    }

    /// Does something that must change no answer.
    fn maintain(&self, random: &mut Random) -> Result<(), Error> {
        self.wait(Duration::from_millis(random.below(150 * self.upkeep_one_in) as u64));
        let (tree, visible) = (random.below(OWN), self.db.visible_seqno());
        match random.below(12) {
            0 => self.db.flush().map(|()| self.durable(visible))?,
            1 => self.db.sync().map(|()| self.durable(visible))?,
            2..5 => self.db.compact(&name(0, tree))?,
            5..8 => drop(self.db.create_tree(config(0, tree, random))?),
            8 => self.db.scale_caches(random.below(200) as u64),
            9 => self.db.verify()?,
            _ => drop(self.db.stats()),
        }
        Ok(())
    }

    fn fill_disk(&self, random: &mut Random) -> Result<(), Error> {
        self.wait(Duration::from_millis(random.below(400) as u64));
        for _ in 0..=random.below(12) {
            let after =
                random.pick(&[None, None, Some("MANIFEST"), Some("MANIFEST"), Some(".sst")]);
            let room = random.limit::<u64>(64, 1 << 20) - 64;
            self.disk.set_quota(after.is_none().then(|| self.disk.used() + room));
            *self.fills_after.lock() = after;
            self.wait(Duration::from_millis(random.below(40) as u64));
        }
        *self.fills_after.lock() = None;
        self.disk.set_quota(None);
        self.db.poisoned().map_or(Ok(()), Err)
    }

    /// Stands in for the workers, with a clock that jumps.
    fn poll(&self, random: &mut Random) -> Result<(), Error> {
        if !self.db.poll_job()? || random.one_in(20) {
            self.db.set_time(random.below(20_000) as u64);
            pause(random, 20_000);
        }
        Ok(())
    }

    /// Checks all shared trees and that no file has leaked. Returns the last write.
    fn close(&self) -> Seqno {
        let (db, now) = (&self.db, self.db.visible_seqno());
        for (lane, ledger) in self.ledgers.iter().enumerate() {
            for (tree, handle) in self.trees.iter().enumerate() {
                let values = collect(handle.scan(range(lane), &db.snapshot())).unwrap();
                for (key, value) in values.into_iter().enumerate() {
                    ledger.lock().check("the last scan", &(now..=now), Change { tree, key, value });
                }
            }
        }
        if now.is_multiple_of(2) {
            db.finish_jobs().unwrap();
            let is_table = |extension: &std::ffi::OsStr| extension == "sst";
            let files = self.disk.files();
            let found = files.iter().filter(|(path, _)| path.extension().is_some_and(is_table));
            let levels = db.stats().trees.into_iter().flat_map(|tree| tree.levels);
            assert_eq!(found.count() as u64, levels.map(|level| level.tables).sum::<u64>());
        }
        db.clone().close().unwrap();
        now
    }
}
