//! Bounds the memory that functions keep between merges: the sandboxes of scripts, and the
//! translations of modules. Both can be made again from the source, with no effect on a result.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meridian_merge_js::Script;
use meridian_types::ModuleId;

use crate::engine::{Engine, Program};

/// The limit of a process that sets none.
const DEFAULT_BYTES: usize = 64 << 20;

static LOADED: Mutex<Loaded> = Mutex::new(Loaded::new(DEFAULT_BYTES));

/// Limits the memory that all functions of this process keep between merges. The function that was
/// used last keeps its own in any case, because it would need as much for its next merge.
pub fn limit_idle_memory(bytes: usize) {
    update(|loaded| {
        loaded.limit = bytes;
        loaded.evict()
    });
}

/// Frees the sandboxes of the scripts that have not merged since the previous call. Modules stay,
/// because compiling one again can take seconds.
pub fn release_unused_sandboxes() {
    update(Loaded::sweep);
}

/// Keeps code that has just been used.
pub(crate) fn keep(code: Code) {
    update(|loaded| loaded.keep(code));
}

/// The translation of a module, if it is still kept.
pub(crate) fn program(wanted: ProgramKey) -> Option<Arc<dyn Program>> {
    lock().entries.iter().find_map(|entry| match &entry.code {
        Code::Module { key, program } if *key == wanted => Some(Arc::clone(program)),
        _ => None,
    })
}

fn lock() -> MutexGuard<'static, Loaded> {
    LOADED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Frees what a change has evicted. That takes a while, so it happens outside the lock.
fn update(change: impl FnOnce(&mut Loaded) -> Vec<Entry>) {
    let evicted = change(&mut lock());
    for entry in evicted {
        if let Code::Script(script) = entry.code {
            script.release();
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProgramKey {
    pub(crate) engine: Engine,
    pub(crate) module: ModuleId,
    pub(crate) source_bytes: usize,
}

pub(crate) enum Code {
    Script(Arc<Script>),
    Module { key: ProgramKey, program: Arc<dyn Program> },
}

impl Code {
    fn bytes(&self) -> usize {
        match self {
            Self::Script(script) => script.idle_bytes(),
            // The engines do not report their memory. This covers the code, and the stacks they keep.
            Self::Module { key, .. } => (256 << 10) + 16 * key.source_bytes,
        }
    }

    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Script(one), Self::Script(other)) => Arc::ptr_eq(one, other),
            (Self::Module { key: one, .. }, Self::Module { key: other, .. }) => one == other,
            _ => false,
        }
    }
}

struct Entry {
    code: Code,
    bytes: usize,
    /// Whether it was used since the last sweep.
    is_recent: bool,
}

struct Loaded {
    /// The most recently used first.
    entries: VecDeque<Entry>,
    /// INVARIANT: the sum of the entries' bytes. It exceeds the limit only with a single entry.
    bytes: usize,
    limit: usize,
}

impl Loaded {
    const fn new(limit: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, limit }
    }

    fn keep(&mut self, code: Code) -> Vec<Entry> {
        let known = self.entries.iter().position(|entry| entry.code.is(&code));
        self.bytes -= known.and_then(|at| self.entries.remove(at)).map_or(0, |entry| entry.bytes);
        let bytes = code.bytes();
        self.bytes += bytes;
        self.entries.push_front(Entry { code, bytes, is_recent: true });
        self.evict()
    }

    fn evict(&mut self) -> Vec<Entry> {
        let mut evicted = Vec::new();
        while self.bytes > self.limit
            && self.entries.len() > 1
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry.bytes;
            evicted.push(entry);
        }
        evicted
    }

    fn sweep(&mut self) -> Vec<Entry> {
        let mut evicted = Vec::new();
        for mut entry in std::mem::take(&mut self.entries) {
            if std::mem::take(&mut entry.is_recent) || matches!(entry.code, Code::Module { .. }) {
                self.entries.push_back(entry);
            } else {
                self.bytes -= entry.bytes;
                evicted.push(entry);
            }
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module_id;

    fn script() -> Arc<Script> {
        let limits =
            meridian_merge_js::Limits { steps: 1_000_000, memory_bytes: 4 << 20, log_bytes: 0 };
        Arc::new(Script::new("export const merge = (all) => all[0];", limits).unwrap())
    }

    fn module() -> Code {
        let wasm = wat::parse_str(r#"(module (memory (export "memory") 1))"#).unwrap();
        let engine = Engine::Interpreter;
        let key = ProgramKey { engine, module: module_id(&wasm), source_bytes: wasm.len() };
        Code::Module { key, program: engine.load(&wasm).unwrap() }
    }

    fn is_only(evicted: &[Entry], code: &Code) -> bool {
        matches!(evicted, [only] if only.code.is(code))
    }

    #[test]
    fn the_least_recently_used_function_makes_room() {
        let scripts = [(); 3].map(|()| script());
        let code = |at: usize| Code::Script(Arc::clone(&scripts[at]));
        let mut loaded = Loaded::new(2 * code(0).bytes() + module().bytes());
        for code in [module(), code(0), code(1), code(0), module(), code(0)] {
            assert!(loaded.keep(code).is_empty());
        }
        assert!(is_only(&loaded.keep(code(2)), &code(1)));
        assert_eq!(loaded.bytes, loaded.limit);
        loaded.limit -= 1;
        assert!(is_only(&loaded.evict(), &module()));
    }

    #[test]
    fn a_script_beyond_the_limit_stays_only_while_it_is_used() {
        let (script, mut loaded) = (script(), Loaded::new(1));
        let code = || Code::Script(Arc::clone(&script));
        for _ in 0..3 {
            assert!(loaded.keep(code()).is_empty() && loaded.sweep().is_empty());
        }
        assert!(is_only(&loaded.sweep(), &code()));
        assert_eq!(loaded.bytes, 0);
    }

    #[test]
    fn an_unused_module_stays_while_there_is_room() {
        let mut loaded = Loaded::new(DEFAULT_BYTES);
        loaded.keep(module());
        assert!(loaded.sweep().is_empty() && loaded.sweep().is_empty());
    }
}
