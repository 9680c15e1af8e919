//! Answers reads: turns the rows that the replicas return into values, pages and matches.
//!
//! Calls `coordinate`, `cache` and `command`.

mod catch_up;
mod lifetimes;
mod merge_failures;
mod query;
mod query_cursor;
mod rows;
mod scan;
mod sibling_names;
mod typed;
mod value;
mod versions;

pub(crate) use lifetimes::{Lifetimes, RowError};
pub(crate) use rows::{RowReader, SiblingObserver};
pub(crate) use scan::{Scans, cursor_of, page_request, position_of};
pub(crate) use sibling_names::{SiblingName, name_sibling};
pub(crate) use typed::{TypedReads, string_read, string_values};
pub(crate) use value::Reads;
pub(crate) use versions::{Versions, key_and_sort_key};
