//! Commands that remove more rows than one transaction can write tombstones for.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Client;
use crate::streams::run;

#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_rows_goes_in_one_step() -> Result<()> {
    let mut cluster =
        Cluster::start_with("one-node", &["replication.request_timeout_ms=60000"]).await?;
    // Every tombstone repeats the key, so about 3,200 of these fill a transaction.
    let long = |commands: &str| commands.replace('@', &"k".repeat(3_800));
    let check = |client: &mut Client, commands: &str, wanted: &str| {
        assert_eq!(words(&client.tell(&long(commands))), wanted, "{commands}");
    };
    let client = &mut Client::of_each(&cluster)[0];
    run(client, &long("XGROUP CREATE @ g 0 MKSTREAM;EXPIREAT @ 4000000000"));
    for first in (1..3_500).step_by(500) {
        let script =
            "for n = ARGV[1], ARGV[1] + 499 do redis.call('XADD', KEYS[1], n, 'f', 'v') end";
        assert!(client.send(&["EVAL", script, "1", &long("@"), &first.to_string()]).is_null());
        let elements = Vec::from_iter((first..first + 500).map(|n| n.to_string())).join(" ");
        run(client, &long(&format!("XREADGROUP GROUP g ann STREAMS @ >;RPUSH @l {elements}")));
    }
    run(client, &long("XCLAIM @ g bob 0 7;LSET @l 3000 rewritten"));
    check(client, "MULTI;XADD @ MAXLEN 2 4000 f v;XLEN @;XADD @ 4001 f v;EXEC", "4000-0 2 4001-0");
    check(client, "XGROUP DELCONSUMER @ g ann", "3499");
    check(client, "MULTI;LTRIM @l 9 10;RPUSH @l last;EXEC", "+OK 3");
    let check_rest = |client: &mut Client| {
        check(client, "XRANGE @ - +", "3500-0 f v 4000-0 f v 4001-0 f v");
        check(client, "MULTI;XLEN @;EXPIRETIME @;EXEC", "3 4000000000");
        check(client, "XPENDING @ g", "1 7-0 7-0 bob 1");
        check(client, "LRANGE @l 0 -1", "10 11 last");
    };
    check_rest(client);
    cluster.restart().await?;
    check_rest(&mut Client::of_each(&cluster)[0]);
    Ok(())
}
