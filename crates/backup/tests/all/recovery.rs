//! Which state a restore finds after a loss, an interruption or damage.
#![allow(clippy::disallowed_methods, reason = "a restore takes a time of the wall clock")]

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use meridian_backup::{
    BackupError, CreateOptions, Job, RestoreOptions, Restored, Selection, follow, list, restore,
};
use meridian_base::random::SplitMix64;

use crate::fake::Fake;
use crate::{Folder, one_row_in_each_part};

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

async fn until(condition: impl AsyncFn() -> bool) {
    let mut checks = tokio::time::interval(Duration::from_millis(10));
    let wait = async {
        while !condition().await {
            checks.reset();
            checks.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

impl Folder {
    async fn restore_with(
        &self,
        cluster: &Fake,
        set: impl FnOnce(&mut RestoreOptions),
    ) -> Result<Restored, String> {
        let mut options = RestoreOptions::default();
        set(&mut options);
        let restored = restore(cluster, &self.repository, &options, &Job::new(1, None)).await;
        restored.map_err(|error| error.to_string())
    }

    /// Runs `steps` after the first point of a continuous backup, and then stops that.
    async fn follow(
        &self,
        cluster: &Fake,
        steps: impl AsyncFnOnce(&Job),
    ) -> Result<(), BackupError> {
        let (job, options, every) = (Job::new(1, None), <_>::default(), Duration::from_millis(20));
        let steps = async {
            self.point(1).await;
            steps(&job).await;
            job.stop();
        };
        tokio::join!(Box::pin(follow(cluster, &self.repository, &options, every, &job)), steps).0
    }

    fn points(&self) -> Vec<PathBuf> {
        let mut files = self.files();
        files.retain(|it| {
            it.to_str().is_some_and(|it| it.contains("/points/") && !it.contains('#'))
        });
        files.sort();
        files
    }

    async fn point(&self, count: usize) {
        until(async || self.points().len() >= count).await;
    }

    /// Waits until a restore finds the present rows, and returns a time at which it does.
    async fn saved(&self, source: &Fake) -> u64 {
        until(async || {
            let target = Fake::default();
            self.restore_with(&target, |it| it.at_ms = Some(now())).await.unwrap();
            target.rows == source.rows
        })
        .await;
        let time = now();
        until(async || now() > time).await;
        time
    }
}

#[tokio::test]
async fn a_replacement_supersedes_a_lost_cluster_only_after_a_restore() {
    let (folder, cluster) = (Folder::new(), one_row_in_each_part(1));
    let (good, _) = folder.back_up(&cluster).await;
    cluster.event.set(Some((Fake::wipe, 20)));
    let error = folder.create(&cluster, false, false).await.unwrap_err().to_string();
    assert!(error.contains("lost its data during the backup"), "{error}");
    for losses in 1..3 {
        folder.back_up(&cluster).await;
        folder.back_up(&cluster).await;
        let kept = folder.prune(|it| it.keep = Some(1)).await.unwrap().kept;
        assert_eq!((kept.len(), kept.last()), (losses + 1, Some(&good)));
        let error = folder.restore_with(&cluster, |_| ()).await.unwrap_err();
        assert!(error.contains(&format!("`--backup {good}` for the earlier data")), "{error}");
        cluster.wipe();
    }
    folder.restore(&cluster, &good).await.unwrap();
    let (next, _) = folder.back_up(&cluster).await;
    assert_eq!(folder.restore_with(&Fake::default(), |_| ()).await.unwrap().records, 16);
    assert_eq!(folder.prune(|it| it.keep = Some(1)).await.unwrap().kept, [next]);
}

#[tokio::test]
async fn a_keyspace_that_lost_all_replicas_counts_as_replaced_until_it_is_restored() {
    let (folder, mut cluster) = (Folder::new(), one_row_in_each_part(6));
    let (good, _) = folder.back_up(&cluster).await;
    cluster.incarnations[0] += 1;
    cluster.rows.get_mut().clear();
    folder.back_up(&cluster).await;
    assert_eq!(folder.prune(|it| it.keep = Some(1)).await.unwrap().kept.last(), Some(&good));
    let app = Selection::Keyspace { name: "app".to_owned(), target: "app".to_owned() };
    folder
        .restore_with(&cluster, |it| (it.backup, it.selection) = (Some(good), app))
        .await
        .unwrap();
    let (next, _) = folder.back_up(&cluster).await;
    assert_eq!(folder.prune(|it| it.keep = Some(1)).await.unwrap().kept, [next]);
}

#[tokio::test]
async fn following_fails_while_a_quorum_is_silent() {
    let (folder, cluster) = (Folder::new(), one_row_in_each_part(7));
    let cut = async |job: &Job| {
        cluster.is_cut_off.set(true);
        until(async || job.failure().is_some()).await;
    };
    let error = folder.follow(&cluster, cut).await.unwrap_err().to_string();
    assert!(error.contains("hold a quorum of some keys in app"), "{error}");
}

#[tokio::test]
async fn no_recovery_point_records_the_loss_of_the_cluster() {
    let (folder, cluster) = (Folder::new(), one_row_in_each_part(2));
    let lose = async |_: &Job| {
        cluster.event.set(Some((Fake::wipe, 5)));
        folder.point(2).await;
    };
    folder.follow(&cluster, lose).await.unwrap();
    let first = list(&folder.repository).await.unwrap().remove(0).id;
    let restored =
        folder.restore_with(&cluster, |it| (it.backup, it.at_ms) = (Some(first), Some(now())));
    assert_eq!(restored.await.unwrap().records, 16);
}

#[tokio::test]
async fn a_restore_takes_the_newest_saved_state_unless_a_backup_is_named() {
    let (folder, source) = (Folder::new(), one_row_in_each_part(8));
    let records = async |backup| {
        folder.restore_with(&Fake::default(), |it| it.backup = backup).await.unwrap().records
    };
    let steps = async |_: &Job| {
        source.delete(1 << 60);
        folder.saved(&source).await;
        assert_eq!(records(None).await, 15);
        // The changes after a later backup still belong to the followed one.
        folder.back_up(&source).await;
        source.delete(2 << 60);
        folder.saved(&source).await;
    };
    folder.follow(&source, steps).await.unwrap();
    assert_eq!(records(None).await, 14);
    let followed = list(&folder.repository).await.unwrap().into_iter().map(|it| it.id).min();
    assert_eq!(records(followed).await, 16);
    source.delete(3 << 60);
    folder.back_up(&source).await;
    assert_eq!(records(None).await, 13);
}

#[tokio::test]
async fn a_repeated_restore_keeps_its_state() {
    let (folder, source) = (Folder::new(), one_row_in_each_part(3));
    let steps = async |_: &Job| {
        for (part, ago_ms) in [(1, None), (2, Some(0))] {
            let (target, expected) = (Fake::default(), source.rows.clone());
            let command =
                |it: &mut RestoreOptions| (it.ago_ms, it.at_ms) = (ago_ms, ago_ms.map(|_| now()));
            target.calls_left.set(Some(10));
            let advice = folder.restore_with(&target, command).await.unwrap_err();
            assert!(advice.contains(" --at 2") || ago_ms.is_none(), "{advice}");
            source.delete(part << 60);
            folder.back_up(&source).await;
            target.calls_left.set(None);
            assert!(folder.restore_with(&target, command).await.unwrap().resumed);
            assert!(target.rows == expected);
        }
    };
    folder.follow(&source, steps).await.unwrap();
}

#[tokio::test]
async fn a_point_that_cannot_be_written_is_reported_and_retried() {
    let (folder, source) = (Folder::new(), one_row_in_each_part(4));
    let [points, aside] = ["points", "aside"].map(|name| folder.directory.path().join(name));
    let fail = async |job: &Job, part: u64| {
        std::fs::rename(&points, aside.with_extension(part.to_string())).unwrap();
        std::fs::write(&points, "not a directory").unwrap();
        source.delete(part << 60);
        until(async || job.take_notes().concat().contains("cannot write")).await;
    };
    let steps = async |job: &Job| {
        fail(job, 1).await;
        // In one step, because a retry would create a missing directory.
        let link = points.with_extension("link");
        std::os::unix::fs::symlink(aside.with_extension("1"), &link).unwrap();
        std::fs::rename(&link, &points).unwrap();
        folder.saved(&source).await;
        until(async || job.failure().is_none()).await;
        assert_eq!(list(&folder.repository).await.unwrap().len(), 1);
        fail(job, 2).await;
    };
    let error = folder.follow(&source, steps).await.unwrap_err().to_string();
    assert!(error.starts_with("stopped while failing to save changes: cannot write"), "{error}");
}

#[tokio::test]
async fn a_damaged_file_blocks_only_the_restores_that_need_it() {
    let (folder, source) = (Folder::new(), one_row_in_each_part(5));
    let (mut times, mut manifests) = (Vec::new(), Vec::new());
    let steps = async |_: &Job| {
        for part in 1..4 {
            source.put((part << 60) + (1 << 59), 8, &mut SplitMix64::new(part));
            times.push(folder.saved(&source).await);
            let file = format!("backups/{}.manifest", folder.back_up(&source).await.0);
            manifests.push(folder.directory.path().join(file));
        }
    };
    folder.follow(&source, steps).await.unwrap();
    let records = async |at| {
        folder.restore_with(&Fake::default(), |it| it.at_ms = at).await.map(|it| it.records)
    };
    // The first point has no changes.
    let points = folder.points();
    manifests.iter().chain(&points[..1]).for_each(|file| std::fs::write(file, "damaged").unwrap());
    assert_eq!([records(Some(times[0])).await, records(Some(times[1])).await], [Ok(17), Ok(18)]);
    let error = records(None).await.unwrap_err();
    assert!(error.contains("is damaged") && error.contains("restores an older one"), "{error}");

    let time =
        |file: &PathBuf| file.to_str().unwrap().rsplit('-').next().unwrap().parse::<u64>().unwrap();
    for file in points.iter().filter(|file| (times[0] + 1..=times[1]).contains(&time(file))) {
        std::fs::write(file, "damaged").unwrap();
    }
    assert_eq!(records(Some(times[0])).await, Ok(17));
    let error = records(Some(times[1])).await.unwrap_err();
    assert!(error.contains("restores the last state before that"), "{error}");
}

#[tokio::test]
async fn a_continuous_backup_does_not_take_over_that_of_another_command() {
    let (folder, source) = (Folder::new(), one_row_in_each_part(21));
    source.calls_left.set(Some(10));
    folder.create(&source, false, false).await.unwrap_err();
    source.calls_left.set(None);
    let other = list(&folder.repository).await.unwrap().remove(0).id;

    // It sets this itself when it repeats a backup that has failed.
    let (job, mut options) = (Job::new(1, None), CreateOptions::default());
    options.resume = true;
    let every = Duration::from_millis(20);
    let stop = async {
        folder.point(1).await;
        job.stop();
    };
    tokio::join!(Box::pin(follow(&source, &folder.repository, &options, every, &job)), stop)
        .0
        .unwrap();
    let listed = list(&folder.repository).await.unwrap();
    assert_eq!(listed.iter().find(|it| it.id == other).unwrap().state, "incomplete");
}
