//! A single node with damaged files. `crates/store/tests/store/salvage.rs` tries many more places.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Cluster, eventually};

const KEYS: usize = 400;

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    Ok(paths.into_iter().filter(|path| path.is_file()).collect())
}

fn damage(file: &Path, harm: fn(&mut Vec<u8>, usize)) -> Result<()> {
    let mut bytes = fs::read(file)?;
    let middle = bytes.len() / 2;
    if middle > 0 {
        harm(&mut bytes, middle);
    }
    Ok(fs::write(file, bytes)?)
}

/// How many keys of a database have the right answer, and how many fail.
fn count(address: &str, db: &str, command: &str, right: &str) -> Result<(usize, usize)> {
    let (mut client, mut counts) = (Resp::connect(address)?, (0, 0));
    client.tell(&["SELECT", db])?;
    for key in 0..KEYS {
        let reply = client.tell(&[command, &key.to_string()])?;
        counts.0 += usize::from(reply == right);
        counts.1 += usize::from(reply.starts_with('-'));
    }
    Ok(counts)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_block_costs_a_single_node_only_its_rows() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    let node = cluster.nodes()?.remove(0);
    let value: String = (0..400).map(|n| n.to_string()).collect();
    let mut client = Resp::connect(&node.resp)?;
    for key in (0..KEYS).map(|key| key.to_string()) {
        client.tell(&["SELECT", "0"])?;
        client.tell(&["SET", &key, &value])?;
        // Another table in the same vnodes, whose deleted fields must not return.
        client.tell(&["SELECT", "1"])?;
        client.tell(&["HSET", &key, "deleted", "1"])?;
        client.tell(&["DEL", &key])?;
        client.tell(&["HSET", &key, "kept", "1"])?;
    }
    let dir = cluster.folder().join(&node.name).join("data/data");
    let flip = || {
        let tables =
            files(&dir)?.into_iter().filter(|it| it.extension().is_some_and(|it| it == "sst"));
        let largest = tables.max_by_key(|it| it.metadata().map_or(0, |it| it.len()));
        damage(&largest.context("an SSTable")?, |bytes, at| bytes[at] ^= 1)
    };
    cluster.restart_after(flip).await?;
    let address = cluster.nodes()?.remove(0).resp;
    assert!(cluster.meridian(&["compact", "redis.db0"]).is_err());
    let compacts = async || cluster.meridian(&["compact", "redis.db0"]).is_ok();
    eventually("the node restarts itself and salvages the table", compacts).await?;

    let (right, failed) = count(&address, "0", "GET", &value)?;
    assert!(right + failed == KEYS && (1..20).contains(&failed), "{right}, {failed}");
    cluster.meridian(&["repair", "accept-loss", "--keyspace", "redis", "--yes"])?;
    let (right, failed) = count(&address, "0", "GET", &value)?;
    assert!((KEYS - 7..KEYS).contains(&right) && failed == 0, "{right}, {failed}");
    assert_eq!(count(&address, "1", "HLEN", ":1")?, (KEYS, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_outside_the_storage_engines_costs_no_data() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    let node = cluster.nodes()?.remove(0);
    assert_eq!(resp(&node.resp, &["SET", "key", "value"])?, "+OK");
    let dir = cluster.folder().join(&node.name).join("data");
    let harms: [fn(&mut Vec<u8>, usize); 3] =
        [Vec::truncate, |bytes, at| bytes[..at].fill(0), |bytes, at| bytes[at] ^= 1];
    for harm in harms {
        let damage_all = || {
            let all = [files(&dir)?, files(&dir.join("meta/sled"))?].concat();
            assert!(all.len() >= 3, "{all:?}");
            all.iter().try_for_each(|file| damage(file, harm))
        };
        cluster.restart_after(damage_all).await?;
        assert_eq!(resp(&cluster.nodes()?[0].resp, &["GET", "key"])?, "value");
    }
    Ok(())
}
