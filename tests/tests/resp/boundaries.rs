//! Boundary arguments, with the answers of Redis 7.2. The installed `redis-server` may be older.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Client;

/// Abbreviations in `boundaries.txt`. Each may use the later ones.
const ABBREVIATIONS: [(&str, &str); 5] = [
    ("$pending", "$group;XREADGROUP GROUP g c COUNT 2 STREAMS @ >"),
    ("$group", "$stream;XGROUP CREATE @ g 0"),
    ("$stream", "XADD @ 1 f a;XADD @ 2 f b;XADD @ 3 f c"),
    ("$long", "EVAL ('x'):rep(250):gsub('.',function()redis.call('XADD','@','1-*','f',1)end) 1 @"),
    ("$max", "18446744073709551615"),
];

fn is_match(got: &str, wanted: &str) -> bool {
    let [got, wanted] = [got, wanted].map(|text| Vec::from_iter(text.trim_end().split(' ')));
    let same =
        |(got, wanted): (&str, &str)| got == wanted || wanted == "?" && got.parse::<u64>().is_ok();
    got.len() == wanted.len() && got.into_iter().zip(wanted).all(same)
}

#[tokio::test(flavor = "multi_thread")]
async fn boundary_arguments_get_the_answers_of_redis() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &[]).await?;
    let mut client = Client::connect(&cluster.nodes()?[0].resp);
    let cases = include_str!("boundaries.txt").lines().filter(|line| !line.starts_with('#'));
    let wrong = Vec::from_iter(cases.enumerate().filter_map(|(n, case)| {
        let expand = |text: String, (short, long): &(&str, &str)| text.replace(short, long);
        let line =
            ABBREVIATIONS.iter().fold(format!("{case} "), expand).replace('@', &format!("k{n}:"));
        let (commands, wanted) = line.split_once(" => ").unwrap();
        let got = words(&client.tell(&format!("RESET;{commands}")));
        (!is_match(got.split(" (MER-").next().unwrap(), wanted))
            .then(|| format!("{case}, but got {got}"))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
