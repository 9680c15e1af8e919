//! The data types of typed tables. Each request is one step of the evaluator, which
//! gives them the same guarantees as the Redis commands.

mod contents;
mod list;
mod read;
mod score_cursor;
mod small;
mod stream;
mod update;

use axum::http::Method;
use meridian_crdt::typed::Kind;

use super::parameters::{CURSOR, EXPIRES, LIMIT, Parameter, TTL, WRITE_ID};
use super::route::Route;
pub use contents::KeyContents;
pub(super) use read::{KeyPage, Preview, defer, first_page, previews};
use update::{CounterUpdate, MapUpdate, SetUpdate, SortedSetUpdate, Update, update};

const IN_FIELD: Parameter =
    Parameter::own::<String>("field", "Use this field of a map instead of the key itself.");
const FIELDS: Parameter = Parameter::own::<Vec<String>>("field", "Read only these fields.");
const MEMBERS: Parameter = Parameter::own::<Vec<String>>("member", "Read only these members.");
const COUNT: Parameter = Parameter::own::<bool>("count", "Return only the number of elements.");
const MIN: Parameter = Parameter::own::<f64>("min", "The lowest score, inclusive.");
const MAX: Parameter = Parameter::own::<f64>("max", "The highest score, inclusive.");
const REVERSE: Parameter = Parameter::own::<bool>("reverse", "Start with the highest score.");
const OFFSET: Parameter = Parameter::own::<u64>("offset", "The number of members to skip.");
const START: Parameter =
    Parameter::own::<i64>("start", "The first index; negative ones count from the right.");
const STOP: Parameter =
    Parameter::own::<i64>("stop", "The last index, inclusive. Default: the end of one page.");
const FIRST_ID: Parameter = Parameter::own::<String>("start", "The first ID, as for `XRANGE`.");
const LAST_ID: Parameter = Parameter::own::<String>("end", "The last ID, as for `XRANGE`.");

const STREAM: &str = "/v1/streams/{keyspace}/{table}/{*key}";
const LIST: &str = "/v1/lists/{keyspace}/{table}/{*key}";
const COUNTER: &str = "/v1/counters/{keyspace}/{table}/{*key}";
const SET: &str = "/v1/sets/{keyspace}/{table}/{*key}";
const MAP: &str = "/v1/maps/{keyspace}/{table}/{*key}";
const SORTED_SET: &str = "/v1/sorted-sets/{keyspace}/{table}/{*key}";
const REGISTER: &str = "/v1/registers/{keyspace}/{table}/{*key}";
const FLAG: &str = "/v1/flags/{keyspace}/{table}/{*key}";
const GROW_ONLY_COUNTER: &str = "/v1/grow-only-counters/{keyspace}/{table}/{*key}";
const GROW_ONLY_SET: &str = "/v1/grow-only-sets/{keyspace}/{table}/{*key}";
const HYPERLOGLOG: &str = "/v1/hyperloglogs/{keyspace}/{table}/{*key}";

pub(super) fn routes() -> Vec<Route> {
    vec![
        counting(COUNTER, "GetCounter"),
        updating::<CounterUpdate>(COUNTER, "UpdateCounter", "Adds to a counter.").with(&[IN_FIELD]),
        reading(Kind::Set, SET, "GetSet", "Reads a set in byte order.").with(&[IN_FIELD, MEMBERS]),
        updating::<SetUpdate>(SET, "UpdateSet", "Removes and adds members.").with(&[IN_FIELD]),
        reading(Kind::Map, MAP, "GetMap", "Reads the fields of a map.").with(&[FIELDS]),
        updating::<MapUpdate>(MAP, "UpdateMap", "Removes, sets and increments fields."),
        reading(Kind::SortedSet, SORTED_SET, "GetSortedSet", "Reads a sorted set by score.")
            .with(&[IN_FIELD, MEMBERS, MIN, MAX, REVERSE, OFFSET]),
        updating::<SortedSetUpdate>(SORTED_SET, "UpdateSortedSet", "Changes members and scores.")
            .with(&[IN_FIELD]),
        Route::new(Method::GET, LIST, list::read, "GetList", "Reads a range of a list.")
            .of_data()
            .with(&[START, STOP])
            .returns::<list::ListResult>(),
        Route::new(Method::POST, LIST, list::update, "UpdateList", "Runs one list operation.")
            .of_data()
            .with(&[TTL, EXPIRES, WRITE_ID])
            .takes::<list::ListUpdate>()
            .returns::<list::ListResult>(),
        Route::new(Method::GET, STREAM, stream::read, "GetStreamRange", "Reads a Redis stream.")
            .of_data()
            .with(&[FIRST_ID, LAST_ID, LIMIT, CURSOR])
            .returns::<stream::StreamPage>(),
        whole::<small::Register>(REGISTER, "GetRegister", "Reads a multi-value register."),
        updating::<small::RegisterUpdate>(REGISTER, "UpdateRegister", "Sets a register.")
            .with(&[IN_FIELD]),
        whole::<small::Flag>(FLAG, "GetFlag", "Reads a flag."),
        updating::<small::Flag>(FLAG, "UpdateFlag", "Switches a flag.").with(&[IN_FIELD]),
        counting(GROW_ONLY_COUNTER, "GetGrowOnlyCounter"),
        updating::<small::GrowOnlyCounterUpdate>(
            GROW_ONLY_COUNTER,
            "UpdateGrowOnlyCounter",
            "Adds to a grow-only counter.",
        )
        .with(&[IN_FIELD]),
        reading(Kind::GSet, GROW_ONLY_SET, "GetGrowOnlySet", "Reads a grow-only set.")
            .with(&[IN_FIELD, MEMBERS]),
        updating::<small::GrowOnlySetUpdate>(GROW_ONLY_SET, "UpdateGrowOnlySet", "Adds members.")
            .with(&[IN_FIELD]),
        whole::<small::Estimate>(HYPERLOGLOG, "GetHyperLogLog", "Estimates the distinct items."),
        updating::<small::HyperLogLogUpdate>(HYPERLOGLOG, "UpdateHyperLogLog", "Counts items.")
            .with(&[IN_FIELD]),
    ]
}

fn counting(path: &'static str, name: &'static str) -> Route {
    Route::new(Method::GET, path, read::counter, name, "Reads a counter.")
        .of_data()
        .with(&[IN_FIELD])
        .returns::<read::Counter>()
}

fn whole<W: small::Whole>(path: &'static str, name: &'static str, summary: &'static str) -> Route {
    Route::new(Method::GET, path, small::read::<W>, name, summary)
        .of_data()
        .with(&[IN_FIELD])
        .returns::<W>()
}

fn reading(kind: Kind, path: &'static str, name: &'static str, summary: &'static str) -> Route {
    let handler = move |desk, call| read::collection(desk, call, kind);
    Route::new(Method::GET, path, handler, name, summary)
        .of_data()
        .with(&[LIMIT, CURSOR, COUNT])
        .returns::<read::Read>()
}

fn updating<U: Update>(path: &'static str, name: &'static str, summary: &'static str) -> Route {
    Route::new(Method::POST, path, update::<U>, name, summary)
        .of_data()
        .with(&[TTL, EXPIRES, WRITE_ID])
        .takes::<U>()
        .returns::<U::Response>()
}
