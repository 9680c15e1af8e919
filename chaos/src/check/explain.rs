//! Puts violations in the user's terms: tables, keys, merge functions and values.

use super::{ProofLine, Violation};
use crate::history::{CallText, Labels, Oracle, Told, Write, WriteKind, moment};

/// The property, the keys and a line for each essential call, if the proof has any.
pub(super) fn proof_text(labels: &Labels, property: &str, proof: &[ProofLine]) -> Option<String> {
    let calls = proof.iter().filter(|it| it.is_essential).map(|it| &it.call);
    let text = CallText { labels, object: calls.clone().next()?.object, key: None };
    let lines = String::from_iter(calls.clone().map(|it| format!("\n  {}", text.line(it))));
    let (title, note) = (text.title(calls.clone()), text.note(calls));
    Some(format!("{property}: {title}{lines}{note}"))
}

impl Violation {
    /// The property, the key and what happened, and then a line for each write.
    pub(super) fn explained(&self, oracle: &Oracle) -> String {
        let labels = oracle.labels();
        let key = self.key.map(|key| format!("{}: ", labels.key(key))).unwrap_or_default();
        let writes = self.writes.iter().map(|name| match oracle.write(*name) {
            Some(write) => format!("\n  {name}: {}", describe(write, labels)),
            None => format!("\n  {name}: no client sent this write"),
        });
        format!("{}: {key}{}{}", self.property, self.what, String::from_iter(writes))
    }
}

fn describe(write: &Write, labels: &Labels) -> String {
    let what = match write.kind {
        WriteKind::Put { expires: None } => "put".to_owned(),
        WriteKind::Put { expires: Some(_) } => "put with a TTL".to_owned(),
        WriteKind::Delete => "delete".to_owned(),
        WriteKind::Add(amount) => format!("add {amount}"),
        WriteKind::End(_) => "expire".to_owned(),
    };
    let tries = write.tries.iter().map(|it| {
        let result = match it.told {
            Some((at, Told::Done { .. })) => format!("acknowledged at {}", moment(at)),
            Some((_, Told::NotApplied)) => "not applied".to_owned(),
            Some((_, Told::Unknown)) | None => "outcome unknown".to_owned(),
        };
        format!(
            "sent to {} at {} with {}, {result}",
            labels.node(it.node),
            moment(it.invoked),
            it.level
        )
    });
    let key = write.key.to_bytes();
    format!("{what} of {}, {}", key.escape_ascii(), Vec::from_iter(tries).join("; "))
}
