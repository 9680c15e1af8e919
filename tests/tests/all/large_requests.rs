//! Requests that multiply on the replicas, in a seeded order: by indexes and their builds, touches,
//! range deletes, folds, kept values and scripts. Each is applied whole or refused whole, and every
//! node stays ready and near its memory budget.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use meridian_base::random::SplitMix64;
use meridian_tests::release::rest;
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node, eventually};
use serde_json::{Value, json};

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/large_requests.toml");
const SETTINGS: &[&str] = &["storage.memory_mb=256", "replication.request_timeout_ms=60000"];
const MAX_RESIDENT_MIB: u64 = 384;
const MIB: usize = 1 << 20;

/// The number of large items and keys. Together they exceed what a command keeps in memory.
const LARGE: u64 = 20;

struct World {
    cluster: Cluster,
    nodes: Vec<Node>,
    random: SplitMix64,
    /// The recipients of each item of `app.mail`.
    mail: BTreeMap<String, Range<u64>>,
    /// The number of elements in the only item of `app.sets`.
    folded: u64,
}

/// Every index entry repeats this key.
fn partition() -> String {
    "p".repeat(3_000)
}

fn sort_key(n: u64) -> String {
    format!("{n:03}")
}

impl World {
    fn run(&self, line: &str) -> Result<Value> {
        self.cluster.meridian(&Vec::from_iter(line.split(' ')))
    }

    fn any_node(&mut self) -> usize {
        self.random.index(self.nodes.len())
    }

    fn write(&self, node: usize, (table, level): (&str, &str), writes: &[Value]) -> Result<()> {
        let post = format!("POST /v1/items/app/{table}/{}?consistency={level}", partition());
        let reply = rest(&self.nodes[node], &post, &json!({ "writes": writes }).to_string())?;
        ensure!(reply["applied"] == true, "{reply}");
        Ok(())
    }

    /// Puts items with `count` recipients and a text of `bytes`.
    fn put_mail(&mut self, items: Range<u64>, count: u64, bytes: usize) -> Result<()> {
        let (first, node) = (self.random.below(3), self.any_node());
        let (to, subject) = (Vec::from_iter(first..first + count), "s".repeat(1_000));
        let value = json!({ "to": to, "subject": subject, "text": " ".repeat(bytes) }).to_string();
        let put = |n| json!({ "sort_key": sort_key(n), "put": value });
        self.write(node, ("mail", "ALL"), &Vec::from_iter(items.clone().map(put)))?;
        self.mail.extend(items.map(|n| (sort_key(n), first..first + count)));
        Ok(())
    }

    fn put_large_items(&mut self) -> Result<()> {
        (0..LARGE).step_by(10).try_for_each(|first| self.put_mail(first..first + 10, 20, MIB))
    }

    fn put_arrays(&mut self) -> Result<()> {
        let first = LARGE + self.random.below(4);
        self.put_mail(first..first + 3, 1_000, 0)
    }

    fn put_too_many_arrays(&mut self) -> Result<()> {
        let refusal = self.put_mail(10..80, 1_000, 0).err().context("280 MB of entries")?;
        ensure!(refusal.to_string().contains("send fewer items"), "{refusal}");
        Ok(())
    }

    fn touch_all(&mut self) -> Result<()> {
        let (until, node) = (4_000_000_000_000 + self.random.below(1_000), self.any_node());
        let touch = |key| json!({ "sort_key": key, "touch": true, "expires": until });
        self.write(node, ("mail", "ALL"), &Vec::from_iter(self.mail.keys().map(touch)))?;
        let last = self.mail.keys().last().context("an item")?;
        let get = format!("GET /v1/items/app/mail/{}?sort_key={last}&consistency=ALL", partition());
        assert_eq!(rest(&self.nodes[0], &get, "")?["items"][0]["values"][0]["expires"], until);
        Ok(())
    }

    fn delete_range(&mut self) -> Result<()> {
        let (start, end) = (sort_key(self.random.below(3)), sort_key(LARGE - 1));
        let (delete, node) =
            (json!({ "delete_range": { "start": start, "end": end } }), self.any_node());
        self.write(node, ("mail", "ALL"), &[delete])?;
        self.mail.retain(|key, _| !(&start..&end).contains(&key));
        self.check_index("inbox")?;
        self.put_large_items()
    }

    fn build_index(&mut self) -> Result<()> {
        self.run("index create app.mail late --field .to[]")?;
        self.check_index("late")?;
        self.run("index drop app.mail late").map(drop)
    }

    /// Adds more siblings than an item may have, so they must be folded. Both kinds are indexed.
    fn fold(&mut self) -> Result<()> {
        let node = self.any_node();
        for _ in 0..3 {
            let put = |n| json!({ "sort_key": "set", "put": json!([n]).to_string() });
            let writes = Vec::from_iter((self.folded..self.folded + 180).map(put));
            self.write(node, ("sets", "ALL"), &writes)?;
            self.folded += 180;
        }
        let get = format!("GET /v1/indexes/app/sets/all?eq={}&consistency=ALL", self.folded - 1);
        let page = rest(&self.nodes[0], &get, "")?;
        let merged = Value::from_iter(0..self.folded).to_string();
        ensure!(page["matches"][0]["values"][0]["value"] == merged, "{page}");
        Ok(())
    }

    fn run_scripts(&mut self) -> Result<()> {
        let node = self.any_node();
        let mut resp = Resp::connect(&self.nodes[node].resp)?;
        let mut each = |keys: Range<u64>, call: &str| {
            let script = format!(
                "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call({call}) end \
                 return sum"
            );
            let keys = Vec::from_iter(keys.map(|n| format!("{{slot}}{n}")));
            let count = keys.len().to_string();
            let head = ["EVAL", &script, &count].into_iter();
            resp.tell(&Vec::from_iter(head.chain(keys.iter().map(String::as_str))))
        };
        let fill = format!("'SETRANGE', key, {}, 'x'", MIB - 1);
        let refusal = each(0..LARGE, &fill)?;
        ensure!(refusal.contains("nothing was written"), "{refusal}");
        assert_eq!(each(0..LARGE, "'EXISTS', key")?, ":0");
        for first in (0..LARGE).step_by(10) {
            assert_eq!(each(first..first + 10, &fill)?, format!(":{}", 10 * MIB));
        }
        assert_eq!(each(0..LARGE, "'EXPIRE', key, 9999")?, format!(":{LARGE}"));
        assert_eq!(each(0..LARGE, "'STRLEN', key")?, format!(":{}", LARGE * MIB as u64));
        assert_eq!(each(0..LARGE, "'DEL', key")?, format!(":{LARGE}"));
        Ok(())
    }

    /// One batch of short values discards all large items of the other datacenter.
    async fn discard_large_items(&mut self) -> Result<()> {
        let puts = |items: Range<u64>, value: &str| {
            Vec::from_iter(items.map(|n| json!({ "sort_key": sort_key(n), "put": value })))
        };
        self.run("dev partition eu us --wait")?;
        self.write(2, ("kept", "LOCAL_QUORUM"), &puts(0..6, &"l".repeat(MIB)))?;
        self.write(0, ("kept", "LOCAL_QUORUM"), &puts(0..6, "winner"))?;
        self.run("dev heal")?;
        self.cluster.wait_until_whole().await?;
        eventually("the losers are kept", async || {
            let listed = self.run("conflicts app.kept --consistency ALL").unwrap_or_default();
            listed["conflicts"].as_array().is_some_and(|all| all.len() == 6)
        })
        .await
    }

    fn check_index(&mut self, index: &str) -> Result<()> {
        let to = [1, 999][self.random.index(2)];
        let get = format!("GET /v1/indexes/app/mail/{index}?eq={to}&consistency=ALL&limit=4");
        let (mut found, mut next) = (BTreeSet::new(), Some(get.clone()));
        while let Some(request) = next {
            let page = rest(&self.nodes[0], &request, "")?;
            let matches = page["matches"].as_array().context("matches")?.iter();
            found.extend(matches.filter_map(|it| it["sort_key"].as_str().map(String::from)));
            next = page["next"].as_str().map(|cursor| format!("{get}&cursor={cursor}"));
        }
        let expected = self.mail.iter().filter(|(_, all)| all.contains(&to));
        assert_eq!(found, expected.map(|(key, _)| key.clone()).collect(), "{index}, {to}");
        Ok(())
    }

    fn check_nodes(&self) -> Result<()> {
        for node in &self.nodes {
            let (status, _, body) = http(&node.rest, "GET /health/ready", "")?;
            ensure!(status == 200, "{}: {body}", node.name);
        }
        for node in self.run("dev status")?["nodes"].as_array().context("nodes")? {
            let status = std::fs::read_to_string(format!("/proc/{}/status", node["pid"]))?;
            let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:")).context("VmHWM")?;
            let mib = peak.trim_end_matches("kB").trim().parse::<u64>()? >> 10;
            ensure!(mib < MAX_RESIDENT_MIB, "{} has used {mib} MiB", node["name"]);
        }
        Ok(())
    }
}

type Step = fn(&mut World) -> Result<()>;

#[tokio::test(flavor = "multi_thread")]
async fn requests_near_the_limits_leave_every_node_ready() -> Result<()> {
    let cluster = Cluster::start_with(TOPOLOGY, SETTINGS).await?;
    let (nodes, random) = (cluster.nodes()?, SplitMix64::new(meridian_sample::seed().unwrap_or(1)));
    let mut world = World { cluster, nodes, random, mail: BTreeMap::new(), folded: 0 };
    for line in [
        "table create app.mail --sort-key --policy lww",
        "table create app.kept --sort-key --policy lww --set keep_discarded=1d",
        "table create app.sets --sort-key --policy merge:union-json",
        "index create app.mail inbox --field .to[],.subject",
        "index create app.sets all --field .[]",
    ] {
        world.run(line)?;
    }
    world.put_large_items()?;
    let mut steps: [(&str, Step); 8] = [
        ("arrays", World::put_arrays),
        ("too many arrays", World::put_too_many_arrays),
        ("a touch", World::touch_all),
        ("another touch", World::touch_all),
        ("a range delete", World::delete_range),
        ("a build", World::build_index),
        ("folds", World::fold),
        ("scripts", World::run_scripts),
    ];
    world.random.shuffle(&mut steps);
    for (name, step) in steps {
        step(&mut world).and_then(|()| world.check_nodes()).context(name)?;
    }
    world.check_index("inbox")?;
    world.discard_large_items().await?;
    world.check_nodes()?;
    world.cluster.restart().await?;
    world.nodes = world.cluster.nodes()?;
    world.touch_all()?;
    world.check_index("inbox")?;
    world.check_nodes()
}
