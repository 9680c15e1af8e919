//! Groups mismatches, so that one fault appears once with all its settings.

use std::collections::{BTreeMap, BTreeSet};

use super::setting::Setting;

pub(super) struct Mismatch {
    /// The step with its expected and actual results.
    pub(super) kind: String,
    /// The text of an unexpected error.
    pub(super) message: Option<String>,
    pub(super) setting: Setting,
}

pub(super) fn report(mismatches: &[Mismatch]) -> String {
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for mismatch in mismatches {
        kinds.entry(&mismatch.kind).or_default().push(mismatch);
    }
    let dimensions: [fn(Setting) -> String; 5] = [
        |it| it.policy.name(),
        |it| it.level.name().to_owned(),
        |it| format!("{:?}", it.protocol),
        |it| if it.session { "session" } else { "no session" }.to_owned(),
        |it| if it.on_replica { "on a replica" } else { "forwarded" }.to_owned(),
    ];
    let mut text = format!("{} kinds of mismatch\n", kinds.len());
    for (kind, cases) in kinds {
        let settings = dimensions.map(|name| {
            let names = BTreeSet::from_iter(cases.iter().map(|it| name(it.setting)));
            Vec::from_iter(names).join(", ")
        });
        text += &format!("\n{kind}\n  {} times: {}\n", cases.len(), settings.join(" | "));
        text.extend(cases[0].message.as_ref().map(|message| format!("  message: {message}\n")));
    }
    text
}
