//! The repository's behaviour, with a cluster that is a map in memory.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fake;
mod recovery;

use std::path::{Path, PathBuf};
use std::time::Duration;

use fake::Fake;
use meridian_backup::{
    BackupError, CreateOptions, Job, Listed, PruneOptions, Pruned, Repository, RestoreOptions,
    Restored, create, list, prune, restore, verify,
};
use meridian_base::random::SplitMix64;
use tempfile::TempDir;

struct Folder {
    repository: Repository,
    directory: TempDir,
}

impl Folder {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let repository = Repository::open(directory.path().to_str().unwrap(), None).unwrap();
        Self { repository, directory }
    }

    async fn create(
        &self,
        cluster: &Fake,
        full: bool,
        resume: bool,
    ) -> Result<Listed, BackupError> {
        let mut options = CreateOptions::default();
        (options.full, options.resume) = (full, resume);
        create(cluster, &self.repository, &options, &Job::new(1, None)).await
    }

    /// Takes a backup, and returns its id and the bytes that it added.
    async fn back_up(&self, cluster: &Fake) -> (String, u64) {
        let created = self.create(cluster, false, false).await.unwrap();
        (created.id, created.summary.unwrap().added_bytes)
    }

    async fn restore(&self, cluster: &Fake, id: &str) -> Result<Restored, BackupError> {
        let mut options = RestoreOptions::default();
        options.backup = Some(id.to_owned());
        restore(cluster, &self.repository, &options, &Job::new(1, None)).await
    }

    async fn assert_holds(&self, id: &str, source: &Fake) {
        let target = Fake::default();
        self.restore(&target, id).await.unwrap();
        assert!(target.rows == source.rows, "{id} differs from its source");
    }

    async fn prune(&self, set: impl FnOnce(&mut PruneOptions)) -> Result<Pruned, BackupError> {
        let mut options = PruneOptions::default();
        set(&mut options);
        prune(&self.repository, &options, &Job::new(1, None)).await
    }

    fn files(&self) -> Vec<PathBuf> {
        fn below(path: &Path) -> Vec<PathBuf> {
            let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
            entries.flat_map(|entry| below(&entry.unwrap().path())).collect()
        }
        below(self.directory.path())
    }
}

#[tokio::test]
async fn scattered_changes_add_little_and_every_backup_stays_restorable() {
    let (folder, source, mut random) = (Folder::new(), Fake::with_table(), SplitMix64::new(1));
    // Keys below 2^60 share a range, which then has several chunks.
    let keys: Vec<u64> = (0..4_000).map(|_| random.next_u64() >> 4).collect();
    keys.iter().for_each(|key| source.put(*key, 1_000, &mut random));
    let (_, full) = folder.back_up(&source).await;
    assert_eq!(folder.back_up(&source).await.1, 0);
    let mut history = Vec::new();
    // More rounds than a part has layers.
    for round in 0..14 {
        let forgets = [2, 9, 12].contains(&round);
        source.forgetful.set(forgets.then_some(keys[round]));
        for _ in 0..10 {
            source.put(keys[random.index(keys.len())], 900, &mut random);
            source.put(random.next_u64() >> 4, 1_000, &mut random);
            source.delete(keys[random.index(keys.len())]);
        }
        let (id, added) = folder.back_up(&source).await;
        assert!(
            forgets || round >= 8 || added < full / 50,
            "round {round} added {added} of {full} bytes"
        );
        folder.assert_holds(&id, &source).await;
        history.push((id, source.clone()));
    }
    // A layer that its own backup has merged belongs to none.
    folder.prune(|_| ()).await.unwrap();
    let files = folder.files();
    let dry = folder.prune(|it| (it.keep, it.dry_run) = (Some(3), true)).await.unwrap();
    assert_eq!(folder.files(), files);
    let hour = Some(Duration::from_secs(3_600));
    let young = folder.prune(|it| (it.keep, it.keep_within) = (Some(1), hour)).await.unwrap();
    assert_eq!((young.removed.len(), young.files), (0, 0));
    let pruned = folder.prune(|it| it.keep = Some(3)).await.unwrap();
    assert_eq!((pruned.removed.len(), pruned.files), (13, dry.files));
    assert!(pruned.files > 0);
    for (id, source) in &history[11..] {
        folder.assert_holds(id, source).await;
    }
}

#[tokio::test]
async fn prune_keeps_the_newest_backup_that_read_every_node() {
    let (folder, mut source) = (Folder::new(), Fake::with_table());
    let mut ids = Vec::new();
    for down in [None, None, Some("a"), Some("a")] {
        source.down = down.into_iter().map(str::to_owned).collect();
        ids.push(folder.back_up(&source).await.0);
    }
    let pruned = folder.prune(|it| it.keep = Some(1)).await.unwrap();
    assert_eq!(pruned.kept, [ids[3].clone(), ids[1].clone()]);
}

#[tokio::test]
async fn damage_to_any_file_is_named_before_the_cluster_changes() {
    let (folder, source, mut random) = (Folder::new(), Fake::with_table(), SplitMix64::new(2));
    (0..20).for_each(|key| source.put(key << 55, 100, &mut random));
    let (first, _) = folder.back_up(&source).await;
    source.put(3, 100, &mut random);
    let (id, _) = folder.back_up(&source).await;
    folder.prune(|it| it.remove = vec![first]).await.unwrap();
    // Only the next backup reads the marks.
    let is_marks = |file: &PathBuf| {
        zstd::decode_all(&*std::fs::read(file).unwrap())
            .is_ok_and(|it| it.starts_with(b"[{\"first_token"))
    };
    let files = Vec::from_iter(folder.files().into_iter().filter(|file| !is_marks(file)));
    assert_eq!(files.len(), 5, "a manifest, and an index and a chunk of two layers: {files:?}");
    for file in &files {
        let intact = std::fs::read(file).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 4;
        let (cut, longer) = (intact[..intact.len() - 2].to_vec(), [&intact[..], b"x"].concat());
        for content in [Some(flipped), Some(cut), Some(longer), Some(Vec::new()), None] {
            content
                .map_or_else(|| std::fs::remove_file(file), |it| std::fs::write(file, it))
                .unwrap();
            let (target, name) = (Fake::default(), file.to_str().unwrap());
            let error = folder.restore(&target, &id).await.unwrap_err().to_string();
            assert!(error.contains(name) && error.ends_with("nothing was changed"), "{error}");
            assert!(target.table.borrow().is_none());
            let ids = std::slice::from_ref(&id);
            let found = verify(&folder.repository, ids, &Job::new(1, None)).await.unwrap();
            assert!(found[0].damaged.first().unwrap().contains(name), "{found:?}");
        }
        std::fs::write(file, intact).unwrap();
    }

    // A later backup does not build on missing files, and a prune does not guess what they needed.
    files
        .iter()
        .filter(|it| it.extension().is_none())
        .for_each(|it| std::fs::remove_file(it).unwrap());
    let (later, _) = folder.back_up(&source).await;
    folder.assert_holds(&later, &source).await;
    let error = folder.prune(|it| it.keep = Some(2)).await.unwrap_err().to_string();
    assert!(error.contains(&format!("--remove {id}")), "{error}");
}

#[tokio::test]
async fn a_manifest_that_was_saved_again_as_text_is_restored() {
    let (folder, source) = (Folder::new(), Fake::with_table());
    source.put(0, 100, &mut SplitMix64::new(1));
    let (id, _) = folder.back_up(&source).await;
    let file = folder.directory.path().join(format!("backups/{id}.manifest"));
    let text = std::fs::read_to_string(&file).unwrap();
    let line_ends = ["\r\n", "\r", " \n", "\n\n"].map(|end| text.replace('\n', end));
    let others = [format!("\u{feff}{text}"), text.trim_end().to_owned(), format!("{text}  \n")];
    for saved in line_ends.into_iter().chain(others) {
        std::fs::write(&file, saved).unwrap();
        folder.assert_holds(&id, &source).await;
    }
}

#[tokio::test]
async fn an_interrupted_backup_survives_a_prune_and_is_continued() {
    let (folder, source, mut random) = (Folder::new(), Fake::with_table(), SplitMix64::new(3));
    (0..16).for_each(|part| source.put(part << 60, 100, &mut random));
    source.calls_left.set(Some(10));
    folder.create(&source, false, false).await.unwrap_err();
    let Listed { id, state, .. } = list(&folder.repository).await.unwrap().remove(0);
    assert_eq!(state, "incomplete");
    let error = folder.restore(&Fake::default(), &id).await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("{id}.manifest is missing: the backup is incomplete")),
        "{error}"
    );
    assert_eq!(folder.prune(|it| it.keep = Some(1)).await.unwrap().files, 0);

    source.calls_left.set(Some(6));
    assert_eq!(folder.create(&source, false, true).await.unwrap().id, id);
    folder.assert_holds(&id, &source).await;

    // The parts of a table that was truncated since are not reused.
    source.calls_left.set(Some(10));
    folder.create(&source, true, false).await.unwrap_err();
    source.calls_left.set(None);
    source.truncate();
    let resumed = folder.create(&source, false, true).await.unwrap();
    assert_eq!(resumed.summary.unwrap().records, 0);
}

#[tokio::test]
async fn an_interrupted_restore_is_continued_only_in_the_same_table() {
    let (folder, source, mut random) = (Folder::new(), Fake::with_table(), SplitMix64::new(4));
    (0..16).for_each(|part| source.put(part << 60, 100, &mut random));
    let ((id, _), target) = (folder.back_up(&source).await, Fake::default());
    for (truncates, calls) in [(false, 6), (true, 16)] {
        target.calls_left.set(Some(10));
        folder.restore(&target, &id).await.unwrap_err();
        if truncates {
            target.truncate();
        }
        target.calls_left.set(Some(calls));
        assert_eq!(folder.restore(&target, &id).await.unwrap().resumed, !truncates);
        assert_eq!((target.was_repeat.get(), target.rows == source.rows), (!truncates, true));
        let error = folder.restore(&target, &id).await.unwrap_err().to_string();
        assert!(error.contains("is not empty"), "{error}");
        target.truncate();
    }
}

#[tokio::test]
async fn a_prune_waits_for_a_running_backup_but_not_for_an_expired_lock() {
    let (folder, source, mut random) = (Folder::new(), Fake::with_table(), SplitMix64::new(5));
    source.put(0, 10_000, &mut random);
    // At this rate the backup would take hours.
    let (options, job) = (CreateOptions::default(), Job::new(1, Some(1)));
    let meanwhile = async {
        while job.progress().bytes == 0 {
            tokio::task::yield_now().await;
        }
        // Any content would need free space, which a prune may not have.
        let is_lock = |file: &PathBuf| file.extension().is_some_and(|it| it == "backup");
        assert_eq!(folder.files().into_iter().find(is_lock).unwrap().metadata().unwrap().len(), 0);
        let refused = folder.prune(|it| it.keep = Some(1)).await.unwrap_err().to_string();
        job.stop();
        refused
    };
    let (stopped, refused) =
        tokio::join!(create(&source, &folder.repository, &options, &job), meanwhile);
    assert!(refused.starts_with("a backup is running"), "{refused}");
    assert!(stopped.unwrap_err().to_string().starts_with("interrupted"));
    folder.prune(|it| it.keep = Some(1)).await.unwrap();

    let lock = std::fs::File::create(folder.directory.path().join("locks/killed.prune")).unwrap();
    let refused = folder.create(&source, false, false).await.unwrap_err().to_string();
    assert!(refused.starts_with("a prune is running"), "{refused}");
    let written = lock.metadata().unwrap().modified().unwrap();
    lock.set_modified(written - Duration::from_secs(301)).unwrap();
    folder.back_up(&source).await;
    let pruned = folder.prune(|it| it.keep = Some(5)).await.unwrap();
    assert_eq!(pruned.removed.len(), 1, "the interrupted backup is superseded");
    assert!(folder.files().iter().all(|file| !file.to_str().unwrap().contains("locks")));
}

fn one_row_in_each_part(seed: u64) -> Fake {
    let (cluster, mut random) = (Fake::with_table(), SplitMix64::new(seed));
    (0..16).for_each(|part| cluster.put(part << 60, 100, &mut random));
    cluster
}

#[tokio::test]
async fn an_interrupted_restore_is_continued_only_in_the_same_cluster() {
    let (folder, source, mut first) = (Folder::new(), one_row_in_each_part(6), Fake::with_table());
    let (id, _) = folder.back_up(&source).await;
    first.calls_left.set(Some(10));
    folder.restore(&first, &id).await.unwrap_err();

    let other = Fake { incarnations: [1, 1], ..one_row_in_each_part(7) };
    let error = folder.restore(&other, &id).await.unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");
    other.rows.borrow_mut().clear();
    assert!(!folder.restore(&other, &id).await.unwrap().resumed);
    assert!(other.rows == source.rows);

    // One node has crashed meanwhile.
    first.incarnations[0] = 2;
    first.calls_left.set(Some(6));
    assert!(folder.restore(&first, &id).await.unwrap().resumed);
    assert!(first.rows == source.rows);
}

#[tokio::test]
async fn an_interrupted_backup_of_another_cluster_is_not_continued() {
    let (folder, first) = (Folder::new(), one_row_in_each_part(8));
    first.calls_left.set(Some(10));
    folder.create(&first, false, false).await.unwrap_err();
    let other = Fake { incarnations: [1, 1], ..one_row_in_each_part(9) };
    let created = folder.create(&other, false, true).await.unwrap();
    folder.assert_holds(&created.id, &other).await;
}

#[tokio::test]
async fn a_backup_survives_a_truncate_or_drop_before_any_call() {
    let changes = [Fake::truncate, Fake::drop_table];
    for (change, (tables, note)) in changes.into_iter().zip([(1, "truncated"), (0, "dropped")]) {
        for calls in 0.. {
            let (folder, source, job) =
                (Folder::new(), one_row_in_each_part(10), Job::new(4, None));
            source.event.set(Some((change, calls)));
            let created = create(&source, &folder.repository, &<_>::default(), &job).await.unwrap();
            let summary = created.summary.unwrap();
            if source.event.get().is_some() {
                assert_eq!(summary.records, 16);
                break;
            }
            assert_eq!((summary.tables.len(), summary.records), (tables, 0), "{note} at {calls}");
            // The first three calls read the schema.
            assert!(calls < 3 || job.take_notes().concat().contains(note), "{note} at {calls}");
            folder.assert_holds(&created.id, &Fake::default()).await;
        }
    }
}

#[tokio::test]
async fn prune_removes_the_temporary_files_of_killed_commands() {
    let (folder, source) = (Folder::new(), Fake::with_table());
    source.put(1, 100, &mut SplitMix64::new(1));
    let (id, _) = folder.back_up(&source).await;
    let temporary = |file: &PathBuf| PathBuf::from(format!("{}#1", file.display()));
    let abandoned = Vec::from_iter(folder.files().iter().map(temporary));
    let others = ["notes#1", "objects/notes#a", "locks/starting.backup#1"];
    let others = others.map(|name| folder.directory.path().join(name));
    abandoned.iter().chain(&others).for_each(|file| std::fs::write(file, "abc").unwrap());
    for dry_run in [true, false] {
        let pruned = folder.prune(|it| it.dry_run = dry_run).await.unwrap();
        let count = abandoned.len() as u64;
        assert_eq!((pruned.files, pruned.bytes), (count, 3 * count));
        assert!(abandoned.iter().all(|file| file.exists() == dry_run));
    }
    assert!(others.iter().all(|file| file.exists()));
    folder.assert_holds(&id, &source).await;
}
