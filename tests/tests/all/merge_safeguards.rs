//! At default settings, no write, function or version breaks a merged key unnoticed.

use std::fs;

use anyhow::Result;
use meridian_tests::release::values;
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node};

use crate::merge_functions::run;

/// The Yjs updates of two editors.
const HELLO: &str = "\x01\x01\x01\x00\x04\x01\x01t\x05hello\x00";
const OTHER: &str = "\x01\x01\x02\x00\x04\x01\x01t\x05world\x00";

const FIELDS: &str = r#"export function merge(cards) {
  const merged = {};
  for (const [field, n] of cards.flatMap(Object.entries)) {
    if (!KNOWN.includes(field) || !Number.isFinite(n)) throw new Error(`invalid ${field}`);
    merged[field] = Math.max(n, merged[field] ?? n);
  }
  return merged;
}"#;

struct Site {
    cluster: Cluster,
    node: Node,
}

impl Site {
    async fn start() -> Result<Self> {
        let cluster = Cluster::start("one-node").await?;
        Ok(Self { node: cluster.nodes()?.remove(0), cluster })
    }

    /// Returns what a failed command has printed.
    fn refusal(&self, line: &str) -> Option<String> {
        let (code, told, errors) = run(&self.cluster, &Vec::from_iter(line.split(' '))).unwrap();
        (code != Some(0)).then(|| told + &errors)
    }

    fn succeeds(&self, line: &str) {
        assert_eq!(self.refusal(line), None);
    }

    fn file(&self, name: &str, source: &str) -> String {
        let path = self.cluster.folder().join(name);
        fs::write(&path, source).unwrap();
        path.display().to_string()
    }

    fn put(&self, path: &str, value: &str) -> (u16, String) {
        let (status, _, body) =
            http(&self.node.rest, &format!("PUT /v1/kv/app/{path}"), value).unwrap();
        (status, body)
    }

    fn get(&self, path: &str) -> String {
        values(&self.node, &format!("GET /v1/kv/app/{path}")).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_would_break_its_key_is_refused() -> Result<()> {
    let site = Site::start().await?;
    site.succeeds("table create app.tags --policy merge:union-json");
    assert_eq!([r#"["sea"]"#, "sun"].map(|it| site.put("tags/k", it).0), [204, 400]);

    let refusal = site.refusal("table create app.drafts --policy merge:yjs --ttl 1h");
    assert!(refusal.unwrap().contains("cannot have a default TTL"));
    site.succeeds("table create app.drafts --policy merge:yjs");
    assert!(site.refusal("table alter app.drafts --ttl 1h").is_some());
    assert_eq!(site.put("drafts/a?ttl=1h", HELLO).0, 204);
    for path in ["drafts/a?ttl=2h", "drafts/a"] {
        let (status, why) = site.put(path, OTHER);
        assert!(status == 400 && why.contains("a part of a shared document"), "{path}: {why}");
    }
    for update in [HELLO, OTHER] {
        assert_eq!(site.put("drafts/b?expires=9999999999999", update).0, 204);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_undoes_no_merged_write_by_accident() -> Result<()> {
    let site = Site::start().await?;
    site.succeeds("table create app.drafts --policy merge:yjs");
    site.put("drafts/a", HELLO);
    let context = site.cluster.meridian(&["get", "app.drafts", "a"])?["context"].take();
    let with_context = format!("drafts/a\r\nMeridian-Context: {}", context.as_str().unwrap());
    let (status, why) = site.put(&with_context, OTHER);
    assert!(status == 400 && why.contains("replace the whole shared document"), "{why}");

    site.succeeds("table create app.tags --policy merge:union-json");
    for tags in ["[1]", "[2]"] {
        assert_eq!(site.put("tags/k?consistency=SERIAL", tags).0, 204);
    }
    assert_eq!(site.get("tags/k?consistency=SERIAL"), "[1,2]");
    site.put("tags/brief?ttl=1h", "[1]");
    for path in ["tags/k?consistency=SERIAL&ttl=1h", "tags/brief?consistency=SERIAL"] {
        assert!(site.put(path, "[3]").1.contains("another lifetime"), "{path}");
    }

    for _ in 0..2 {
        site.put("tags/equal", "[2,1]");
    }
    let export = site.cluster.folder().join("export").display().to_string();
    site.succeeds(&format!("export app.tags {export}"));
    site.succeeds(&format!("import {export} --table app.copy --create-table lww"));
    assert_eq!([site.get("tags/equal"), site.get("copy/equal")], ["[2,1]"; 2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_cannot_merge_with_the_stored_ones_is_refused() -> Result<()> {
    let site = Site::start().await?;
    site.succeeds(&format!("merge register best {}", site.file("best.json", r#"{"n": "max"}"#)));
    site.succeeds("table create app.scores --policy merge:best");
    assert_eq!([r#"{"n":7}"#, r#"{"n":12}"#].map(|it| site.put("scores/ann", it).0), [204; 2]);
    let (status, why) = site.put("scores/ann", r#"{"n":"n/a"}"#);
    assert!(status == 400 && why.contains("other text"), "{why}");
    assert_eq!(site.get("scores/ann"), r#"{"n":12}"#);

    assert_eq!(site.put("scores/day", r#"{"n":"12/31/2025"}"#).0, 204);
    let (status, why) = site.put("scores/day", r#"{"n":"01/01/2026"}"#);
    assert!(status == 400 && why.contains("the day or the month"), "{why}");

    site.succeeds("table create app.games --policy merge:best --sort-key");
    site.succeeds(r#"item put app.games ann 1 {"n":7}"#);
    let other_kind = r#"item put app.games ann 1 {"n":"n/a"}"#;
    assert!(site.refusal(other_kind).unwrap().contains("other text"));
    site.succeeds("item delete app.games ann --all");
    site.succeeds(other_kind);

    site.succeeds(&format!("merge register deep {}", site.file("deep.json", r#"{"*": "deep"}"#)));
    for (function, number, other) in [
        ("max", "12", "n/a"),
        ("min", "12", "n/a"),
        ("deep-merge-json", r#"{"a":{"n":12}}"#, r#"{"a":{"n":"n/a"}}"#),
        ("deep", r#"{"a":{"n":12}}"#, r#"{"a":7}"#),
    ] {
        let table = function.replace('-', "_");
        site.succeeds(&format!("table create app.{table} --policy merge:{function}"));
        for (key, [first, second]) in [("a", [number, other]), ("b", [other, number])] {
            let path = format!("{table}/{key}");
            assert_eq!([first, first].map(|it| site.put(&path, it).0), [204; 2]);
            let (status, why) = site.put(&path, second);
            assert!(status == 400 && why.contains("a number"), "{path}: {status} {why}");
        }
        // Values that are stored already, or were written concurrently, still merge.
        site.succeeds(&format!("table alter app.{table} --set validate=false"));
        assert_eq!(site.put(&format!("{table}/a"), other).0, 204);
        assert!([number, other].contains(&site.get(&format!("{table}/a")).as_str()));
    }

    for (table, [nine, ten]) in [
        ("max", ["9\n", "10\n"]),
        ("deep_merge_json", [r#"{"n":"9"}"#, r#"{"n":"10"}"#]),
        ("deep", [r#"{"n":"9"}"#, r#"{"n":10}"#]),
    ] {
        let path = format!("{table}/spelled");
        assert_eq!([nine, ten].map(|it| site.put(&path, it).0), [204; 2], "{table}");
        assert_eq!(site.get(&path), ten);
    }

    site.succeeds("table create app.old --policy lww");
    site.put("old/bob", "no JSON");
    let export = site.cluster.folder().join("export").display().to_string();
    site.succeeds(&format!("export app.old {export}"));
    let refusal = site.refusal(&format!("import {export} --table app.scores")).unwrap();
    assert!(refusal.contains("refuses the value of `bob`"), "{refusal}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolver_gets_every_write_with_its_own_digits() -> Result<()> {
    let site = Site::start().await?;
    let sum = site.file("sum.js", "export const merge = (all) => all.reduce((a, b) => a + b, 0);");
    site.succeeds(&format!("merge register sum {sum}"));
    site.succeeds("table create app.totals --policy merge:sum");
    for amount in ["5", "5", "7"] {
        site.put("totals/ann", amount);
    }
    let (status, why) = site.put("totals/ann", "25.123456789012345678");
    assert!(status == 400 && why.contains("would be rounded"), "{why}");
    assert_eq!(site.get("totals/ann"), "17");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_that_fails_its_check_is_not_registered() -> Result<()> {
    let site = Site::start().await?;
    let first = "export const merge = (all) => all[0]; export const samples = [1, 2];";
    let spread = "export const samples = [[1], [2]];
        export function merge(siblings) {
          if (!siblings.every((it) => Array.isArray(it) && it.every(Number.isSafeInteger))) throw new Error('no');
          const all = [];
          for (const sibling of siblings) all.push(...sibling);
          return [...new Set(all)].sort((a, b) => a - b);
        }";
    for (source, cause) in [(first, "not commutative"), (spread, "too many arguments")] {
        let file = site.file("wrong.js", source);
        let refusal = site.refusal(&format!("merge register wrong {file} --cases 20")).unwrap();
        assert!(refusal.contains(cause) && refusal.contains("nothing was registered"), "{refusal}");
    }
    let untested = site.file("untested.js", "export const merge = (all) => all[0];");
    let refusal = site.refusal(&format!("merge register wrong {untested} --as lattice")).unwrap();
    assert!(refusal.contains("nothing was registered"), "{refusal}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_would_break_keys_is_activated_only_by_force() -> Result<()> {
    let site = Site::start().await?;
    let register = |known: &str| {
        let file = site.file("card.js", &format!("const KNOWN = {known};\n{FIELDS}"));
        site.succeeds(&format!("merge register card {file}"));
    };
    register(r#"["size"]"#);
    site.succeeds("table create app.cards --policy merge:card --on-merge-error error");
    site.put("cards/card-7", r#"{"size":1}"#);
    register(r#"["size", "due"]"#);
    site.succeeds("merge promote card");
    site.put("cards/card-7", r#"{"due":5}"#);
    register(r#"["due"]"#);
    for (request, body) in [
        ("POST /v1/merge-functions", r#"{"rollback":"card"}"#),
        ("PATCH /v1/tables/app.cards", r#"{"merge":{"function":"union-json"}}"#),
    ] {
        let (status, _, why) = http(&site.node.rest, request, body)?;
        assert!(status == 400 && why.contains("force"), "{why}");
    }
    for command in
        ["merge rollback card", "merge promote card", "table alter app.cards --merge union-json"]
    {
        let refusal = site.refusal(command).unwrap();
        assert!(refusal.contains("card-7") && refusal.contains("--force"), "{refusal}");
        assert_eq!(site.get("cards/card-7"), r#"{"due":5,"size":1}"#);
    }
    let declare = "table create app.cards --if-not-exists --policy merge:card --on-merge-error";
    assert!(site.refusal(&format!("{declare} lww")).unwrap().contains("fallback error, not lww"));
    for function in ["deep-merge-json", "card"] {
        site.succeeds(&format!("table alter app.cards --merge {function}"));
    }
    site.succeeds(&format!("{declare} error"));
    site.succeeds("merge rollback card --force");
    assert!(site.refusal("get app.cards card-7").unwrap().contains("invalid due"));
    Ok(())
}
