//! Cursors, contexts and versions that one build issues and another must accept.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::formats::wait_for_fold;
use super::items::redis;
use super::{rest, values};
use crate::Node;

const PARTITION: &str = "/v1/items/rf3/sorted_siblings/paged?consistency=ALL";
const FOLDED: &str = "/v1/kv/rf3/union/folded?consistency=ALL";

/// A paged read, the array in its reply, and the field that identifies an element.
const PAGED: [(&str, &str, &str); 4] = [
    (PARTITION, "items", "sort_key"),
    ("/v1/indexes/rf3/indexed/by_rank?consistency=ALL", "matches", "key"),
    ("/v1/streams/rf3/typed/paged-stream?consistency=ALL", "entries", "id"),
    ("/v1/sorted-sets/rf3/typed/paged-scores?consistency=ALL", "scores", "member"),
];

/// The elements of each paged read. They are also valid stream IDs.
const NAMES: [&str; 5] = ["1-1", "1-2", "1-3", "1-4", "1-5"];
const FIRST_PAGE: usize = 2;

/// Writes to the keyspace `rf3`, which needs the latest schema, and returns the tokens of some reads.
///
/// # Errors
/// A request fails.
pub async fn issue(node: &Node) -> Result<Value> {
    let index = |key: &str, rank: &str| {
        let put = format!("PUT /v1/kv/rf3/indexed/{key}?consistency=ALL");
        rest(node, &put, &format!(r#"{{"rank":{rank}}}"#))
    };
    // One term of each encoding, in the index's order.
    for (name, rank) in NAMES.into_iter().zip(["true", "-1.5", "0", "42", r#""text""#]) {
        index(name, rank)?;
        write_item(node, &json!({"sort_key": name, "put": "seen"}))?;
        let commands = format!("XADD paged-stream {name} f v; ZADD paged-scores 1 {name}");
        redis(node, "rf3.typed", "", "ALL", &commands)?;
    }
    // The index cursor must remember that this sibling's key was on the first page.
    index(NAMES[0], "7")?;
    let mut pages = json!({});
    for (path, array, _) in PAGED {
        pages[array] = rest(node, &format!("GET {path}&limit={FIRST_PAGE}"), "")?;
    }
    write_item(node, &json!({"sort_key": NAMES[0], "put": "unseen"}))?;
    Ok(json!({"pages": pages, "before_fold": context_before_a_fold(node).await?}))
}

async fn context_before_a_fold(node: &Node) -> Result<Value> {
    let short = json!({"table": "rf3.union", "set": {"history": "10s"}});
    rest(node, "POST /v1/table-settings/alter", &short.to_string())?;
    for number in 0..8 {
        rest(node, &format!("PUT {FOLDED}"), &format!("[{number}]"))?;
    }
    let context = rest(node, &format!("GET {FOLDED}"), "")?["context"].take();
    wait_for_fold(node, "rf3/union/folded").await?;
    Ok(context)
}

/// Uses each token from [`issue`].
///
/// # Errors
/// A token is refused or has another meaning.
pub fn redeem(node: &Node, tokens: &Value) -> Result<()> {
    for (path, array, field) in PAGED {
        let (mut page, mut found) = (tokens["pages"][array].clone(), Vec::new());
        while let Some(cursor) = page["next"].as_str() {
            page = rest(node, &format!("GET {path}&cursor={cursor}"), "")?;
            found.extend(page[array].as_array().context(array)?.iter().map(|it| it[field].clone()));
        }
        ensure!(found == NAMES[FIRST_PAGE..], "{path} continues with {found:?}");
    }

    let items = &tokens["pages"]["items"]["items"];
    write_item(node, &json!({"sort_key": NAMES[0], "put": "new", "context": items[0]["context"]}))?;
    let found = super::items::partition(node, &format!("{PARTITION}&equals={}", NAMES[0]))?;
    ensure!(found == "1-1=new,unseen", "after a write with an item's context: {found}");
    let swap = json!({"sort_key": NAMES[1], "put": "new", "if_version": items[1]["version"]});
    ensure!(write_item(node, &swap)? && !write_item(node, &swap)?, "a version must match once");

    let folded = values(node, &format!("GET {FOLDED}"))?;
    ensure!(folded == "[0,1,2,3,4,5,6,7]", "the folded value is {folded}");
    // Only the fold's record shows that this context covers the folded value.
    let context = tokens["before_fold"].as_str().context("no context")?;
    rest(node, &format!("PUT {FOLDED}\r\nMeridian-Context: {context}"), "[8]")?;
    let replaced = values(node, &format!("GET {FOLDED}"))?;
    ensure!(replaced == "[8]", "the folded value was not replaced: {replaced}");
    Ok(())
}

fn write_item(node: &Node, write: &Value) -> Result<bool> {
    let body = json!({"writes": [write]}).to_string();
    Ok(rest(node, &format!("POST {PARTITION}"), &body)?["applied"] == true)
}
