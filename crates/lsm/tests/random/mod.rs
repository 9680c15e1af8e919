//! What the model, crash and stress tests share: random settings, and a count of rare paths.

#![allow(unreachable_pub, reason = "a program has no public interface")]

mod coverage;
mod settings;

pub use coverage::Coverage;
pub use settings::Random;
