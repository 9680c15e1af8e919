//! Merge functions that users register: on every node, also on those that were away, or nowhere.

use bytes::Bytes;
use futures::future::{join, join_all};
use meridian_service::{FunctionView, MergeFunctions, ModuleState, RegisterModule};
use meridian_types::{OnMergeFault, Strength};

use super::merging::{Table, texts};
use super::*;

/// What was paid: a union of lines. Brings samples of its own.
const LEDGER: &str = include_str!("../../../../examples/merge/ledger.wat");
/// The newest value.
const NEWEST: &str = include_str!("../../../../examples/merge/newest.wat");
/// The same without a last word for values that are as new.
const BY_CHANCE: &str = include_str!("../../../../examples/merge/newest-wrong.wat");

fn module(text: &str) -> Bytes {
    wat::parse_str(text).unwrap().into()
}

impl Cluster {
    fn functions(&self, request: MergeFunctions) -> Result<Vec<FunctionView>, RequestError> {
        match self.world.run(self.call(1, Request::MergeFunctions(request)))? {
            Outcome::Functions(functions) => Ok(functions),
            other => panic!("{other:?}"),
        }
    }

    fn register(&self, name: &str, text: &str) -> Result<Vec<FunctionView>, RequestError> {
        let (name, module) = (name.to_owned(), module(text));
        let register = RegisterModule { name, module, ..RegisterModule::default() };
        self.functions(MergeFunctions::Register(register))
    }
}

fn states(function: &FunctionView) -> Vec<ModuleState> {
    function.modules.iter().map(|module| module.state).collect()
}

#[test]
fn the_first_module_answers_readers_at_once_and_a_later_one_when_it_is_promoted() {
    let cluster = Cluster::of(3);
    let functions = cluster.register("ledger", LEDGER).unwrap();
    assert_eq!(states(&functions[0]), [ModuleState::Active]);
    assert_eq!(functions[0].modules[0].missing, BTreeMap::new(), "every node has it");

    let table = Table::create(&cluster, "geo.payments", "ledger", OnMergeFault::Siblings).unwrap();
    table.put(1, "b07 -20\n", None);
    table.put(3, "a41 +50\n", None);
    for node in 1..=3 {
        assert_eq!(texts(&table.get_from(node).unwrap()), ["a41 +50\nb07 -20\n"]);
    }
    assert_eq!(table.stored(), [2, 2, 2]);

    // Another module that does the same: a custom section makes other bytes of it.
    let next = LEDGER.replacen("(module", "(module (@custom \"version\" \"2\")", 1);
    cluster.world.pass(10);
    let functions = cluster.register("ledger", &next).unwrap();
    assert_eq!(states(&functions[0]), [ModuleState::Registered, ModuleState::Active]);
    let promote =
        MergeFunctions::Promote { name: "ledger".into(), module: String::new(), force: true };
    for _ in 0..2 {
        let functions = cluster.functions(promote.clone()).unwrap();
        assert_eq!(states(&functions[0]), [ModuleState::Active, ModuleState::Before]);
    }
    assert_eq!(texts(&table.get_from(2).unwrap()), ["a41 +50\nb07 -20\n"]);
    cluster.world.pass(10);
    let functions =
        cluster.functions(MergeFunctions::Rollback { name: "ledger".into(), force: true }).unwrap();
    assert_eq!(states(&functions[0]), [ModuleState::Before, ModuleState::Active]);
}

/// Reads go on while another module is promoted. Each gets the result of one of the two, and never
/// the fallback.
#[test]
fn every_node_uses_a_module_once_its_promotion_has_returned() {
    let cluster = Cluster::of(3);
    cluster.register("newest", NEWEST).unwrap();
    let table = Table::create(&cluster, "geo.places", "newest", OnMergeFault::Error).unwrap();
    table.put(1, "7 Oslo\n", None);
    table.put(3, "12 Paris\n", None);
    cluster.world.pass(10);
    cluster.register("newest", LEDGER).unwrap();

    let name = "newest".to_owned();
    let promote = MergeFunctions::Promote { name, module: String::new(), force: true };
    let promoted = cluster.call(2, Request::MergeFunctions(promote));
    let after = join_all((1..=3).map(|node| cluster.call(node, Request::Get(table.read()))));
    let promotion = async move {
        promoted.await.unwrap();
        after.await
    };
    let during = (0..100).map(|at| {
        let (begins, read) = (cluster.world.sleep(at), cluster.call(3, Request::Get(table.read())));
        async move {
            begins.await;
            read.await
        }
    });
    let (after, during) = cluster.world.run(join(promotion, join_all(during)));
    let count = |reads: &[Result<Outcome, RequestError>], text: &str| {
        let is = |read: &&Result<Outcome, _>| matches!(read, Ok(Outcome::Got(got)) if texts(got) == [text]);
        reads.iter().filter(is).count()
    };
    let (old, new) = ("12 Paris\n", "12 Paris\n7 Oslo\n");
    assert_eq!(count(&after, new), 3, "{after:?}");
    assert!(count(&during, old) > 0 && count(&during, old) + count(&during, new) == 100);
}

#[test]
fn a_node_that_was_away_fetches_the_module_and_one_that_starts_again_has_it() {
    let mut cluster = Cluster::of(3);
    cluster.stop(NodeId(3));
    cluster.world.pass(5_000);
    let functions = cluster.register("ledger", LEDGER).unwrap();
    assert!(functions[0].modules[0].missing.contains_key("n-3"), "{functions:?}");
    let Table { name, .. } =
        Table::create(&cluster, "geo.payments", "ledger", OnMergeFault::Siblings).unwrap();
    cluster.start(NodeId(3), 1);
    cluster.world.pass(20_000);
    let table = Table { cluster: &cluster, name: name.clone() };
    table.put(1, "b07 -20\n", None);
    table.put(2, "a41 +50\n", None);
    assert_eq!(texts(&table.get_from(3).unwrap()), ["a41 +50\nb07 -20\n"]);

    cluster.stop(NodeId(3));
    cluster.start(NodeId(3), 2);
    cluster.world.pass(100);
    let table = Table { cluster: &cluster, name };
    assert_eq!(texts(&table.get_from(3).unwrap()), ["a41 +50\nb07 -20\n"]);
}

#[test]
fn what_is_no_merge_function_is_registered_nowhere() {
    let cluster = Cluster::of(3);
    let loops = LEDGER.replacen(
        "(local $merged i32) (local $merged_end i32) (local $to i32)",
        "(local $merged i32) (local $merged_end i32) (local $to i32) (loop $ever (br $ever))",
        1,
    );
    for (name, text, why) in [
        ("ledger", "(module)", "does not export"),
        ("ledger", BY_CHANCE, "not a valid lattice"),
        ("ledger", &loops, "fuel"),
        ("max", LEDGER, "built-in function"),
        ("No Name", LEDGER, "invalid function name"),
    ] {
        let refused = cluster.register(name, text).unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
        assert_eq!(refused.effect(), Effect::NotApplied);
    }
    assert_eq!(cluster.functions(MergeFunctions::List).unwrap(), []);

    let resolver = RegisterModule {
        name: "newest".into(),
        module: module(BY_CHANCE),
        strength: Strength::Resolver,
        ..RegisterModule::default()
    };
    let functions = cluster.functions(MergeFunctions::Register(resolver)).unwrap();
    assert_eq!(functions[0].modules[0].strength, Strength::Resolver);
}

/// A program that nodes are part of brings a function in Rust. One that panics hurts nobody else.
#[test]
fn functions_of_the_program_serve_tables_too() {
    let cluster = Cluster::of(3);
    let table = Table::create(&cluster, "geo.joined", "joined", OnMergeFault::Siblings).unwrap();
    table.put(1, "b", None);
    table.put(2, "a", None);
    assert_eq!(texts(&table.get_from(3).unwrap()), ["a+b"]);
    let table = table.unvalidated();
    table.put(1, "panic", None);
    assert_eq!(table.get_from(3).unwrap().values.len(), 3);
}
