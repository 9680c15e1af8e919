//! Boundary arguments, with the answers of Redis 7.2. The installed `redis-server` may be older.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Client;

#[tokio::test(flavor = "multi_thread")]
async fn boundary_arguments_get_the_answers_of_redis() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &[]).await?;
    let mut client = Client::connect(&cluster.nodes()?[0].resp);
    let cases = include_str!("boundaries.txt").lines().filter(|line| !line.starts_with('#'));
    let wrong = Vec::from_iter(cases.enumerate().filter_map(|(n, case)| {
        let (commands, wanted) = case.split_once(" => ").unwrap();
        let got = words(&client.tell(&commands.replace('@', &format!("k{n}:"))));
        (got.split(" (MER-").next() != Some(wanted)).then(|| format!("{case}, but got {got}"))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
