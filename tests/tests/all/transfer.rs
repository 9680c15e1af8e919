//! `import`, `export` and `batch` against a real node.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use meridian_client::{Expiry, Millis, PutItem};
use meridian_tests::Cluster;
use serde_json::{Value, json};

use crate::backup::data;

/// Runs a command in which `@NAME` stands for a file in the cluster's directory.
fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    let path = |name| cluster.folder().join(name).display().to_string();
    let words = line.split(' ').map(|word| word.strip_prefix('@').map_or(word.to_owned(), path));
    cluster.meridian(&words.collect::<Vec<_>>().iter().map(String::as_str).collect::<Vec<_>>())
}

fn refuses(cluster: &Cluster, line: &str, cause: &str) -> Result<()> {
    let result = run(cluster, line);
    ensure!(result.as_ref().is_err_and(|it| it.to_string().contains(cause)), "{line}: {result:?}");
    Ok(())
}

fn run_all(cluster: &Cluster, lines: &[&str]) -> Result<()> {
    lines.iter().try_for_each(|line| run(cluster, line).map(drop))
}

/// Checks the values of `TABLE KEY`.
fn holds(cluster: &Cluster, key: &str, expected: &[&str]) -> Result<()> {
    let found = run(cluster, &format!("get {key}"))?;
    let values =
        Value::from_iter(found["values"].as_array().unwrap().iter().map(|it| it["value"].clone()));
    ensure!(values == json!(expected), "{key}: {values}");
    Ok(())
}

fn write(cluster: &Cluster, name: &str, text: &str) -> Result<()> {
    Ok(fs::write(cluster.folder().join(name), text)?)
}

/// The checks share a cluster, and all of them run.
#[tokio::test]
async fn the_defaults_lose_no_data() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let checks = [
        rows_overwrite_nothing,
        an_export_overwrites_nothing,
        an_export_revives_nothing_in_its_own_table,
        times_keep_their_digits,
        another_policy_gets_the_merged_value,
        siblings_are_not_dropped,
        a_restore_refuses_another_function,
        an_import_refuses_another_function,
        an_export_is_private,
        columns_replace_a_header,
    ];
    let failures = Vec::from_iter(checks.iter().filter_map(|check| check(&cluster).err()));
    ensure!(failures.is_empty(), "{:#?}", Vec::from_iter(failures.iter().map(ToString::to_string)));
    Ok(())
}

fn rows_overwrite_nothing(cluster: &Cluster) -> Result<()> {
    for (name, rows) in [("half", "1,a"), ("all", "1,a\n2,a"), ("more", "3,a"), ("old", "4,a\n1,b")]
    {
        write(cluster, name, &format!("id,v\n{rows}"))?;
    }
    for (table, options) in [
        ("lww", ""),
        ("siblings", " --create-table siblings"),
        ("typed", " --create-table typed"),
        ("items", " --sort-key id:integer"),
    ] {
        let import = |file| format!("import @{file} --key id --table rows.{table}{options}");
        run_all(cluster, &[&import("half"), &import("all"), &import("all"), &import("more")])?;
        refuses(cluster, &import("old"), "holds other data than the source, for example at `1`")?;
        let exported = run(cluster, &format!("export rows.{table} @rows"))?;
        ensure!(exported["records"] == 3, "{table}: {exported}");
        run(cluster, &(import("old") + " --overwrite"))?;
    }
    holds(cluster, "rows.lww 1", &[r#"{"id":"1","v":"b"}"#])
}

fn an_export_overwrites_nothing(cluster: &Cluster) -> Result<()> {
    let import = "import @old --table live.copy --batch 2";
    run_all(cluster, &["table create live.t --policy typed", "put live.t balance 5"])?;
    run_all(cluster, &["set add live.t admins ann bob cy", "export live.t @old", import])?;
    // What an interrupted import leaves.
    run_all(cluster, &["set remove live.copy admins cy", "del live.copy balance", import])?;
    holds(cluster, "live.copy balance", &["5"])?;
    run(cluster, "put live.copy balance 100")?;
    refuses(cluster, import, "for example at `balance`; nothing was written")?;
    holds(cluster, "live.copy balance", &["100"])?;
    run(cluster, &format!("{import} --overwrite"))?;
    holds(cluster, "live.copy balance", &["5"])
}

fn an_export_revives_nothing_in_its_own_table(cluster: &Cluster) -> Result<()> {
    let import = "import @own --table own.t";
    run_all(cluster, &["table create own.t --policy typed", "set add own.t admins ann bob"])?;
    run_all(cluster, &["export own.t @own", import, "set remove own.t admins bob"])?;
    refuses(cluster, import, "has changed since it was exported, for example at `admins`")
}

fn times_keep_their_digits(cluster: &Cluster) -> Result<()> {
    let import = "import @times --table sensors.t --key id --sort-key at:time";
    for micros in [100, 700] {
        write(cluster, "times", &format!("id,at\ns,2026-12-26T14:30:00.001{micros}Z"))?;
        refuses(cluster, import, "`at` has digits beyond the milliseconds")?;
        run(cluster, &format!("{import} --sort-key at:text"))?;
    }
    ensure!(run(cluster, "export sensors.t @times")?["records"] == 2);
    Ok(())
}

fn another_policy_gets_the_merged_value(cluster: &Cluster) -> Result<()> {
    run(cluster, "table create tags.t --policy merge:union-json")?;
    run_all(cluster, &["put tags.t ann [0]", "put tags.t ann [1]", "export tags.t @tags"])?;
    run(cluster, "table create tags.siblings")?;
    for table in ["lww --create-table lww", "typed --create-table typed", "siblings", "same"] {
        let import = format!("import @tags --table tags.{table}");
        run_all(cluster, &[&import, &import])?;
        holds(cluster, &format!("tags.{} ann", table.split(' ').next().unwrap()), &["[0,1]"])?;
    }
    Ok(())
}

fn siblings_are_not_dropped(cluster: &Cluster) -> Result<()> {
    run_all(cluster, &["table create both.t", "put both.t k old", "put both.t k new"])?;
    run(cluster, "export both.t @both")?;
    let import = "import @both --table both.lww --create-table lww";
    refuses(cluster, import, "lines 2 and 3 have different rows with the key `k`")?;
    run(cluster, &format!("{import} --keep-last"))?;
    holds(cluster, "both.lww k", &["new"])
}

/// Saves the siblings 3 and 9 of the table `NAME.t` under the rule `max`, and then activates `min`.
fn change_function_after(cluster: &Cluster, name: &str, save: &str) -> Result<()> {
    for rule in ["max", "min"] {
        write(cluster, "rule.json", &json!({ "n": rule }).to_string())?;
        run(cluster, &format!("merge register {name} @rule.json"))?;
    }
    run(cluster, &format!("table create {name}.t --policy merge:{name}"))?;
    for number in [3, 9] {
        run(cluster, &format!(r#"put {name}.t k {{"n":{number}}}"#))?;
    }
    run_all(cluster, &[save, &format!("merge promote {name}")])
}

fn a_restore_refuses_another_function(cluster: &Cluster) -> Result<()> {
    change_function_after(cluster, "saved", "backup create @saved --keyspace saved")?;
    let restore = "restore @saved --table saved.t --as saved.copy";
    refuses(cluster, restore, "merge function saved differs")?;
    run(cluster, &format!("{restore} --allow-other-merge"))?;
    holds(cluster, "saved.copy k", &[r#"{"n":3}"#])?;
    run_all(cluster, &["merge rollback saved", "table create saved.plain"])?;
    let restore = "restore @saved --table saved.t --as saved.plain";
    refuses(cluster, &format!("{restore} --allow-non-empty"), "but merge:saved in the backup")?;
    run(cluster, restore)?;
    holds(cluster, "saved.plain k", &[r#"{"n":9}"#])
}

fn an_import_refuses_another_function(cluster: &Cluster) -> Result<()> {
    change_function_after(cluster, "exported", "export exported.t @exported")?;
    let import = "import @exported --table exported.copy";
    refuses(cluster, import, "another version is active here")?;
    run(cluster, &format!("{import} --create-table lww"))?;
    holds(cluster, "exported.copy k", &[r#"{"n":9}"#])
}

fn an_export_is_private(cluster: &Cluster) -> Result<()> {
    let file = cluster.folder().join("private");
    // The second export replaces a file that everyone can read.
    for _ in 0..2 {
        run(cluster, "export redis.db0 @private")?;
        let mode = file.metadata()?.permissions().mode() & 0o777;
        ensure!(mode == 0o600, "an export has the mode {mode:o}");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
    }
    Ok(())
}

fn columns_replace_a_header(cluster: &Cluster) -> Result<()> {
    write(cluster, "bare", "1,Oslo\n2,Lima\n")?;
    let import = "import @bare --table bare.t --key id";
    refuses(cluster, import, "name its columns with --columns")?;
    run(cluster, &format!("{import} --columns id,name"))?;
    holds(cluster, "bare.t 1", &[r#"{"id":"1","name":"Oslo"}"#])
}

#[tokio::test]
async fn the_last_line_of_each_key_wins_only_on_request() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let client = cluster.client("local").await?;
    let line = |at: usize| format!("{{\"id\":7000000000000000000{},\"at\":{at}}}", at % 10);
    fs::write(cluster.folder().join("rows"), Vec::from_iter((0..200).map(line)).join("\n"))?;
    for policy in ["lww", "siblings", "typed"] {
        let command = format!("import @rows --key id --table t.{policy} --create-table {policy}");
        refuses(&cluster, &command, "lines 1 and 11 have different rows with the key `7000")?;
        let summary = run(&cluster, &format!("{command} --batch 3 --keep-last"))?;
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
        let [before, after] = ["before", "after"].map(|name| {
            let text = fs::read_to_string(cluster.folder().join(name)).unwrap();
            // The origin ends the header, and names another generation of the table.
            let (header, rest) = text.split_once(r#""origin":"#).unwrap();
            header.to_owned() + rest.split_once('\n').unwrap().1
        });
        assert!(before == after, "{table} differs");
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
async fn options_that_an_existing_table_or_the_file_contradicts_are_refused() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    for line in
        ["table create t.a --policy lww", "export t.a @rows", "backup create @saved --keyspace t"]
    {
        run(&cluster, line)?;
    }
    for (line, code, message) in [
        ("import rows --table t.a --create-table siblings", 1, "t.a exists with the policy lww"),
        ("import rows --table t.a --format csv", 1, "an export, not CSV"),
        ("backup create saved --keyspace t", 0, "only some keys of a transaction"),
        ("restore saved --keyspace t --as u", 0, "only some keys of a transaction"),
        ("restore saved --replication local=0", 1, "keyspace t exists with another factor"),
    ] {
        crate::tls::expect(cluster.folder(), &format!("{line} --data ."), code, message);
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
    import(&csv("text", TIMEUUIDS), "--sort-key id", 1, "--sort-key id:timeuuid");
    import(&csv("text", TIMEUUIDS), "--sort-key id:text", 0, "5 rows");
    assert_eq!(ids(&format!("text --prefix {last}"))?, last);

    let close = "2026-01-02T00:00:00.0001Z 2026-01-02T00:00:00.0002Z";
    import(&csv("close", close), "--sort-key id:time", 1, "--sort-key id:text to keep them");
    import(&csv("close", close), "--sort-key id:millis", 1, "lines 2 and 3 have different rows");
    import(&csv("close", close), "--sort-key id:time --sort-key id:text", 0, "2 rows");
    assert_eq!(ids("close")?, close);
    import(&csv("cut", "2026-01-02T00:00:00.0001Z"), "--sort-key id:millis", 0, "1 row");

    let rows = "k,Day,id\na:b,c,w\na,b:c,x\na\\,b:c,y\na,b,z\n";
    import(rows, "--key day --sort-key id", 0, "4 rows");
    for (key, id) in [(r"a\:b:c", "w"), (r"a:b\:c", "x"), (r"a\\:b\:c", "y"), ("a:b", "z")] {
        assert_eq!(ids(key)?, id);
    }
    import(rows, "--key month --sort-key id", 1, "no column is named `month`");
    Ok(())
}
