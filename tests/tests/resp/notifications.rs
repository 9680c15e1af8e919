//! Keyspace notifications.

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::blocking::words;
use crate::client::Client;

const ROOT: &str = "the-bootstrap-password";

/// Reads up to an event. Only earlier events may come before it, since an event can repeat.
fn expect(subscriber: &mut Client, earlier: &mut Vec<String>, event: &str) {
    let wanted = format!("pmessage __keyspace@*__:* __keyspace@{event}");
    let messages = std::iter::repeat_with(|| words(&subscriber.read()));
    messages
        .take_while(|it| *it != wanted)
        .for_each(|it| assert!(earlier.contains(&it), "{it} before {event}"));
    earlier.push(wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_get_the_events_of_the_databases_that_they_may_read() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["listen.password=the-bootstrap-password"]).await?;
    let cli =
        |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ').chain(["--password", ROOT])));
    cli("user create ann --role read:redis.channels --role read:redis.db1 --no-password")?;
    let login = format!("AUTH {}", cli("token create ann")?["token"].as_str().unwrap());
    let [writer, root, ann] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    eventually("the token works", || std::future::ready(ann.tell(&login).is_ok())).await?;
    assert!(words(&ann.tell("CONFIG SET notify-keyspace-events KEA")).starts_with("NOPERM"));
    let shown = writer.tell(&format!(
        "AUTH {ROOT};SET old 1;CONFIG SET notify-keyspace-events KEA;CONFIG GET notify*"
    ));
    assert_eq!(words(&shown), "notify-keyspace-events AKE");
    root.tell(&format!("AUTH {ROOT}"));
    for client in [&mut *root, &mut *ann] {
        eventually("the setting spreads", || {
            std::future::ready(client.tell("CONFIG GET notify*") == shown)
        })
        .await?;
    }
    root.tell("PSUBSCRIBE __keyspace@*__:*");
    ann.tell("PSUBSCRIBE __keyevent@*");
    let earlier = &mut Vec::new();
    for (command, event) in [
        ("SET k v", "0__:k set"),
        ("EXPIRE k 900", "0__:k expire"),
        ("PERSIST k", "0__:k persist"),
        ("DEL old", "0__:old del"),
        ("PEXPIRE k 50", "0__:k expired"),
        ("HSET h f v", "0__:h hset"),
        ("EXPIRE h 900", "0__:h expire"),
        ("PEXPIRE h 50", "0__:h expired"),
        ("FLUSHDB;XADD s * f v", "0__:s xadd"),
        ("EXPIRE s 900", "0__:s expire"),
        ("DEL s", "0__:s del"),
        ("XGROUP CREATE e g $ MKSTREAM;EXPIRE e 900", "0__:e expire"),
        ("SELECT 1;SADD tags a", "1__:tags sadd"),
    ] {
        writer.tell(command);
        expect(root, earlier, event);
    }
    assert_eq!(words(&ann.read()), "pmessage __keyevent@* __keyevent@1__:sadd tags");
    Ok(())
}
