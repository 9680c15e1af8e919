//! The files that `import`, `export` and `batch` read and write (ADR 0059).
//!
//! An [`Input`] is a file in any supported compression and encoding. A [`Source`] turns it into
//! [`Item`]s, and knows nothing about the cluster that stores them. A [`RedisSource`] reads
//! a running Redis instead. Every reader uses bounded memory.
#![deny(missing_docs)]

mod batch;
mod compare;
mod duplicates;
mod dynamodb;
mod error;
mod export;
mod input;
mod items;
mod json;
mod key_fields;
mod redis;
mod size;
mod sort;
mod source;
mod table;
mod transcode;

pub use self::redis::{RedisEvent, RedisLookup, RedisServer, RedisSource, RedisTls, is_string};
pub use batch::{BatchWrite, Lifetime, read_batch};
pub use compare::{Comparison, Difference, Precision};
pub use dynamodb::DeclaredType;
pub use encoding_rs::Encoding;
pub use error::ReadError;
pub use export::{Compression, ExportWriter, Header, Merge, MergeFn, Origin, Residency};
pub use input::Input;
pub use items::{EncodeSortKey, sort_key_of};
pub use source::{Checked, Format, Item, Items, ReadOptions, Source};
pub use table::{Backslashes, Spaces, TableSyntax};
