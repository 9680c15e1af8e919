//! `import`, `export` and `batch` against a real node.

use std::fs;

use anyhow::Result;
use meridian_client::{Expiry, Millis, PutItem};
use meridian_tests::Cluster;
use serde_json::Value;

use crate::backup::data;

/// Runs a command in which `@NAME` stands for a file in the cluster's directory.
fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    let path = |name| cluster.folder().join(name).display().to_string();
    let words = line.split(' ').map(|word| word.strip_prefix('@').map_or(word.to_owned(), path));
    cluster.meridian(&words.collect::<Vec<_>>().iter().map(String::as_str).collect::<Vec<_>>())
}

#[tokio::test]
async fn the_last_line_of_each_key_is_the_only_value() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let client = cluster.client("local").await?;
    let line = |at: usize| format!("{{\"id\":7000000000000000000{},\"at\":{at}}}", at % 10);
    fs::write(cluster.folder().join("rows"), Vec::from_iter((0..200).map(line)).join("\n"))?;
    for policy in ["lww", "siblings", "typed"] {
        let command = format!("import @rows --key id --table t.{policy} --create-table {policy}");
        let summary = run(&cluster, &format!("{command} --batch 3"))?;
        for last in 190..200 {
            let key = format!("7000000000000000000{}", last % 10);
            let found = client.table(&format!("t.{policy}"))?.get(key).await?.values;
            assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.value)), [line(last)]);
        }
        assert_eq!((&summary["rows"], &summary["duplicates"]), (&10.into(), &190.into()));
    }

    fs::write(cluster.folder().join("cut"), format!("[{},", line(0)))?;
    let error = run(&cluster, "import @cut --key id --table t.cut").unwrap_err().to_string();
    assert!(error.contains("the file may be truncated"), "{error}");
    assert!(run(&cluster, "table describe t.cut").is_err());
    Ok(())
}

#[tokio::test]
async fn a_batch_takes_numeric_keys_objects_and_ttls() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    run(&cluster, "table create t.b")?;
    let write = r#"{"table": "t.b", "key": 2.50, "value": {"n": 1}, "ttl": "1h"}"#;
    fs::write(cluster.folder().join("writes"), write)?;
    run(&cluster, "batch @writes")?;
    let found = cluster.client("local").await?.table("t.b")?.get("2.50").await?.values.remove(0);
    assert_eq!(found.value, r#"{"n": 1}"#);
    assert!(found.expires.is_some());
    Ok(())
}

#[tokio::test]
async fn an_export_brings_back_dropped_tables() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let client = cluster.client("local").await?;
    let tables = [("rf2.typed", "typed"), ("rf2.siblings", "siblings"), ("new.lww", "lww")];
    for (table, policy) in tables {
        run(&cluster, &format!("table create {table} --policy {policy} --compaction size-tiered"))?;
    }
    run(&cluster, "table alter new.lww --set block_size=16KiB")?;
    data::write(&client).await?;
    let (key, value, deadline) = (&b"\xff\0"[..], &b"\x80\n"[..], Millis(4_102_444_800_123));
    let (expiry, context, write_id) = (Expiry::At(deadline), None, None);
    let item = PutItem { key: key.into(), value: Some(value.into()), expiry, context, write_id };
    client.table("rf2.siblings")?.put_item(item).await?;
    let node = redis::Client::open(format!("redis://{}", cluster.nodes()?[0].resp))?;
    let mut resp = node.get_connection()?;
    redis::cmd("PFADD").arg("sketch").arg(&["a", "b", "c"]).exec(&mut resp)?;
    redis::cmd("ZADD").arg("ranks").arg(&["-inf", "a", "0.1", "b"]).exec(&mut resp)?;

    for table in tables.map(|(table, _)| table).into_iter().chain(["redis.db0"]) {
        run(&cluster, &format!("export {table} @before"))?;
        let empty = if table == "redis.db0" { "truncate" } else { "drop" };
        run(&cluster, &format!("table {empty} {table} --yes"))?;
        // The second import must change nothing.
        for _ in 0..2 {
            run(&cluster, &format!("import @before --table {table}"))?;
        }
        run(&cluster, &format!("export {table} @after"))?;
        let [before, after] = ["before", "after"].map(|name| fs::read(cluster.folder().join(name)));
        assert!(before? == after?, "{table} differs");
    }

    let described = run(&cluster, "table describe new.lww")?;
    assert_eq!(described["settings"]["block_size"], "16KiB", "{described}");
    data::check(&client).await?;
    let found = client.table("rf2.siblings")?.get(key).await?.values.remove(0);
    assert_eq!((&found.value[..], found.expires), (value, Some(deadline)));
    assert_eq!(redis::cmd("PFCOUNT").arg("sketch").query::<u64>(&mut resp)?, 3);
    assert_eq!(redis::cmd("ZSCORE").arg(&["ranks", "b"]).query::<String>(&mut resp)?, "0.1");
    Ok(())
}

#[tokio::test]
async fn elements_that_outlive_their_key_keep_their_lifetimes() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let header = r#"{"meridian_export":1,"table":"t.sets","options":{"policy":"typed"}}"#;
    let records = r#"
{"key":"s","type":"set","member":"expires","expires":4102444800000}
{"key":"s","type":"set","member":"stays","timeline_base64":"gLCP5rJ3AAA="}
{"end":true}
"#;
    fs::write(cluster.folder().join("before"), [header, records].concat())?;
    run(&cluster, "import @before --table t.sets --batch 1")?;
    run(&cluster, "export t.sets @after")?;
    let after = fs::read_to_string(cluster.folder().join("after"))?;
    assert!(after.ends_with(records), "{after}");

    // The first line stands for a client that creates `s` meanwhile. `h` was saved with two types.
    let raced = r#"
{"key":"s","value":"live"}
{"key":"h","field":"f","value":"shown"}
{"key":"h","type":"sorted-set","member":"hidden","timeline_base64":"AAAIP/AAAAAAAAA="}
{"key":"s","type":"set","member":"stays","timeline_base64":"gLCP5rJ3AAA="}
{"end":true}
"#;
    fs::write(cluster.folder().join("raced"), [header, raced].concat())?;
    let error = run(&cluster, "import @raced --table t.new").unwrap_err().to_string();
    assert!(
        error.contains("1 row failed to import, first on line 5: key `s` has another"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn options_that_an_existing_table_or_the_file_overrules_are_reported() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    for line in
        ["table create t.a --policy lww", "export t.a @rows", "backup create @saved --keyspace t"]
    {
        run(&cluster, line)?;
    }
    for (line, warning) in [
        ("import rows --table t.a --create-table siblings", "t.a exists with the policy lww"),
        ("import rows --table t.a --format csv", "--format has no effect on an export"),
        ("backup create saved --keyspace t", "only some keys of a transaction"),
        ("restore saved --keyspace t --as u", "only some keys of a transaction"),
        ("restore saved --replication local=0", "no effect on the existing keyspace t"),
    ] {
        crate::tls::expect(cluster.folder(), &format!("{line} --data ."), 0, warning);
    }
    Ok(())
}

/// In Cassandra's order: by time, to the tick, and then by signed bytes.
const TIMEUUIDS: &str = "ffffffff-0000-11f0-8000-000000000001 00000000-0001-11f0-8080-000000000001 \
    00000000-0001-11f0-807f-000000000001 00000001-0001-11f0-8000-000000000001 \
    00000000-0000-11f1-8000-000000000001";

#[tokio::test]
async fn imported_keys_keep_their_identity_and_order() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let import = |rows: &str, options: &str, code, printed: &str| {
        fs::write(cluster.folder().join("rows"), rows).unwrap();
        let line = format!("import rows --table t.a --data . --timeout 1m --key k {options}");
        crate::tls::expect(cluster.folder(), &line, code, printed);
    };
    let ids = |selection: &str| -> Result<String> {
        let mut ids = Vec::new();
        for item in
            run(&cluster, &format!("item list t.a {selection}"))?["items"].as_array().unwrap()
        {
            let row: Value = serde_json::from_str(item["values"][0]["value"].as_str().unwrap())?;
            ids.push(row["id"].as_str().unwrap().to_owned());
        }
        Ok(ids.join(" "))
    };
    for (tag, sorted) in [("B", "AA== AAA= Mw== zA== /w=="), ("S", "10 9")] {
        let item = |id| format!(r#"{{"Item":{{"k":{{"S":"{tag}"}},"id":{{"{tag}":"{id}"}}}}}}"#);
        import(
            &Vec::from_iter(sorted.split(' ').map(item)).join("\n"),
            "--sort-key id",
            0,
            "0 errors",
        );
        assert_eq!(ids(tag)?, sorted);
    }
    assert_eq!(ids("B --start zA== --as base64")?, "zA== /w==");

    let csv = |key: &str, ids: &str| {
        ids.rsplit(' ').fold("k,id\n".to_owned(), |rows, id| format!("{rows}{key},{id}\n"))
    };
    for (kind, sorted, invalid) in [
        ("timeuuid", TIMEUUIDS, "00000000-0000-41f1-8000-000000000001"),
        ("date", "1969-12-31 2026-01-02T01:00:00+0200 2026-01-02", "01-02-03"),
        ("hex", "0x 0x0a 0x0B ff", "0xabc"),
        ("inet", "9.0.0.1 10.0.0.1 fe80::1", "10.1"),
    ] {
        let rows = csv(kind, &format!("{sorted} {invalid}"));
        import(&rows, &format!("--sort-key id:{kind}"), 1, "line 2: `id` must be");
        assert_eq!(ids(kind)?, sorted);
    }
    for id in TIMEUUIDS.split(' ') {
        assert_eq!(
            run(&cluster, &format!("item get t.a timeuuid {id} --as timeuuid"))?["decoded"],
            id
        );
    }
    let last = TIMEUUIDS.rsplit(' ').next().unwrap();
    assert_eq!(ids("timeuuid --start 2026-01-01 --end 2026-03-01 --as time")?, last);
    assert_eq!(ids(&format!(r#"timeuuid --start [{{"timeuuid":"{last}"}}] --as tuple"#))?, last);
    import(&csv("text", TIMEUUIDS), "--sort-key id", 0, "--sort-key id:timeuuid");
    assert_eq!(ids(&format!("text --prefix {last}"))?, last);

    let close = "2026-01-02T00:00:00.0001Z 2026-01-02T00:00:00.0002Z";
    import(&csv("close", close), "--sort-key id:time", 1, "1 of 2 rows would be lost");
    import(&csv("close", close), "--sort-key id:time --sort-key id:text", 0, "2 rows");
    assert_eq!(ids("close")?, close);
    let equal = csv("equal", "2026-01-02T00:00:00.0001Z 2026-01-02T01:00:00.000100+0100");
    import(&equal, "--sort-key id:time", 0, "`id` is cut to milliseconds");

    let rows = "k,Day,id\na:b,c,w\na,b:c,x\na\\,b:c,y\na,b,z\n";
    import(rows, "--key day --sort-key id", 0, "4 rows");
    for (key, id) in [(r"a\:b:c", "w"), (r"a:b\:c", "x"), (r"a\\:b\:c", "y"), ("a:b", "z")] {
        assert_eq!(ids(key)?, id);
    }
    import(rows, "--key month --sort-key id", 1, "no column is named `month`");
    Ok(())
}
