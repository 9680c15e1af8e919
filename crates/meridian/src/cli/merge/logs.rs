//! Shows what a function logs.

use bytes::Bytes;
use meridian_merge::laws::{Refusal, Samples};
use meridian_merge::{Log, MergeFn};
use serde_json::{Value, json};

use crate::cli::output::Output;

/// The number of samples whose merge shows the log of a function that passes.
const SHOWN_SAMPLES: usize = 2;

/// What a function logged in one call.
pub(super) struct CallLog {
    call: String,
    log: Log,
}

impl CallLog {
    pub(super) fn new(function: &dyn MergeFn, call: &str, siblings: &[Bytes]) -> Self {
        Self { call: call.to_owned(), log: function.log(siblings) }
    }

    /// The logs of the calls that explain a refusal, or else of the first samples. A check makes
    /// far too many calls to show all.
    pub(super) fn of_check(
        function: &dyn MergeFn,
        samples: &Samples,
        refusal: Option<&Refusal>,
    ) -> Vec<Self> {
        let calls = match refusal {
            Some(Refusal::Broken(found)) => found.siblings_of_calls(function),
            Some(Refusal::SampleRefused { value, .. }) => {
                vec![("merge(sample)".to_owned(), vec![value.clone()])]
            }
            Some(Refusal::Golden { name, .. }) => {
                let golden = samples.golden.iter().filter(|golden| golden.name == *name);
                golden.map(|it| (format!("merge({name})"), it.siblings.clone())).collect()
            }
            Some(Refusal::NoSamples) => Vec::new(),
            None => {
                let golden = samples.golden.iter().flat_map(|golden| &golden.siblings);
                let given = samples.values.iter().chain(golden).cloned();
                let first = given.chain(function.samples()).take(SHOWN_SAMPLES);
                vec![("merge(samples)".to_owned(), first.collect())]
            }
        };
        let logs = calls.iter().map(|(call, siblings)| Self::new(function, call, siblings));
        logs.filter(|log| !log.is_empty()).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.log == Log::default()
    }

    /// Adds the log to a JSON object.
    pub(super) fn add_to(&self, mut object: Value) -> Value {
        object["log"] = json!(self.log.lines());
        object["log_truncated"] = self.log.is_truncated().into();
        object
    }

    pub(super) fn json(&self) -> Value {
        self.add_to(json!({ "call": self.call }))
    }

    /// Prints it for people, on standard error, which escapes control characters.
    pub(super) fn print(&self, output: Output) {
        if self.is_empty() {
            return;
        }
        output.note(format_args!("log of {}:", self.call));
        self.log.lines().iter().for_each(|line| output.note(format_args!("  {line}")));
        if self.log.is_truncated() {
            output.note("the rest of the log was dropped");
        }
    }
}
