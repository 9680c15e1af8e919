//! `MULTI`, `DISCARD`, `WATCH` and `UNWATCH`. The connection queues and executes the block.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use meridian_front::DoorLimits;

use super::db::guard::Guard;
use super::db::window::Window;
use super::prelude::*;

/// The least that a queued argument counts towards the size of its block.
const MIN_ARGUMENT_BYTES: usize = size_of::<Bytes>();

/// The commands that wait for their `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Block {
    commands: Vec<Vec<Bytes>>,
    /// The size of all commands, and of those that were not refused.
    bytes: usize,
    held_bytes: usize,
    /// Whether a command was refused.
    is_broken: bool,
}

impl Block {
    /// The size of the queued commands.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Queues a command, if the block has room for it.
    pub(crate) fn add(&mut self, words: Vec<Bytes>, limits: &DoorLimits) -> Result<()> {
        let (most, most_bytes) = (limits.data.block_commands(), limits.request_bytes);
        // An empty argument takes memory too.
        let bytes = words.iter().map(|word| word.len().max(MIN_ARGUMENT_BYTES)).sum();
        self.bytes = self.bytes.saturating_add(bytes);
        if self.commands.len() < most && self.bytes <= most_bytes {
            self.commands.push(words);
            self.held_bytes = self.bytes;
            return Ok(());
        }
        self.fail();
        Err(refused(format!("a transaction is limited to {most} commands and {most_bytes} bytes")))
    }

    pub(crate) fn fail(&mut self) {
        self.is_broken = true;
    }

    pub(crate) fn into_commands(self) -> Result<Vec<Vec<Bytes>>> {
        if self.is_broken { Err(CommandError::ExecAbort) } else { Ok(self.commands) }
    }
}

pub(super) fn multi(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    if cx.session.block.is_some() {
        return Err(refused("MULTI calls can not be nested"));
    }
    cx.session.block = Some(Block::default());
    Reply::OK.into()
}

pub(super) fn discard(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    cx.session.block.take().ok_or_else(|| refused("DISCARD without MULTI"))?;
    unwatch(cx, args)
}

pub(super) fn unwatch(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    cx.session.watched = Watches::default();
    Reply::OK.into()
}

/// The connection handles an `EXEC` that ends a block.
pub(super) fn exec(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Err(refused("EXEC without MULTI"))
}

pub(super) fn watch(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let Session { block, watched, table, level, .. } = &mut *cx.session;
    if block.is_some() {
        return Err(refused("WATCH inside MULTI is not allowed"));
    }
    let limit = cx.shared.options.limits.data.batch_keys;
    if watched.0.len() + args.len() - 1 > limit {
        return Err(refused(format!("at most {limit} keys can be watched")));
    }
    let mut added = Vec::new();
    // The keys outlive the input buffer.
    for key in (1..args.len()).map(|n| Bytes::copy_from_slice(args.get(n))) {
        let entry = watched.0.entry((table.clone(), key.clone())).or_insert_with(|| {
            let (guard, is_requested) = Default::default();
            Arc::new(Watched { table: table.clone(), level: *level, key, guard, is_requested })
        });
        if !entry.is_requested.swap(true, Ordering::Relaxed) {
            added.push(GuardRequest(Arc::clone(entry)));
        }
    }
    let keys = added.iter().map(|it| it.0.key.clone()).collect();
    Plan::on_keys(keys, Flags::EXCLUSIVE, async move |db, _| {
        let mut requests = Window::new(added.into_iter().map(|it| (0, it.run(db))));
        while requests.next().await.transpose()?.is_some() {}
        Ok(Reply::OK)
    })
    .into()
}

/// The pending request for the guard of a watched key.
struct GuardRequest(Arc<Watched>);

impl GuardRequest {
    async fn run(self, db: Db<'_>) -> Result<()> {
        let guard = self.0.db(db).guard(&self.0.key).await?;
        if guard == Guard::None {
            return Err(refused(format!(
                "cannot watch the key: table `{}` does not exist",
                self.0.table
            )));
        }
        self.0.guard.get_or_init(|| guard);
        Ok(())
    }
}

impl Drop for GuardRequest {
    fn drop(&mut self) {
        self.0.is_requested.store(self.0.guard.get().is_some(), Ordering::Relaxed);
    }
}

/// A watched key.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) table: TableName,
    level: ConsistencyLevel,
    pub(crate) key: Bytes,
    /// Unset until `WATCH` has succeeded.
    guard: OnceLock<Guard>,
    /// Reset when `WATCH` fails, so that the next one asks again.
    is_requested: AtomicBool,
}

impl Watched {
    /// The table and level at which the guard is valid.
    pub(crate) fn db<'a>(&'a self, db: Db<'a>) -> Db<'a> {
        Db { table: &self.table, level: self.level, ..db }
    }

    /// The state that the key had. If `WATCH` failed, the transaction is discarded.
    pub(crate) fn guard(&self) -> Result<&Guard> {
        self.guard.get().ok_or(CommandError::ExecAbort)
    }
}

/// The watched keys of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watches(BTreeMap<(TableName, Bytes), Arc<Watched>>);

impl Watches {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Watched> {
        self.0.values().map(|watched| &**watched)
    }
}
