//! Generates `docs/reference/configuration.md` from the table of keys.

use crate::keys::{Default, KEYS, Key, Kind};

const HEAD: &str = r#"# Configuration reference

<!-- Generated from crates/options/src/keys.rs: UPDATE_DOCS=1 cargo test -p meridian-options --lib reference -->

A node reads three layers. A later layer overrides an earlier one:

1. A TOML file, given with `meridian server --config FILE`. Relative paths in it start at the file's directory.
2. Environment variables named `MERIDIAN_SECTION__KEY` (two underscores), such as `MERIDIAN_LISTEN__GRPC=off`.
   Write a hyphen in a peer's name as an underscore: `MERIDIAN_PEERS__US_1`.
3. Flags, such as `--set listen.grpc=off`.

An unknown key or invalid value stops the node before it opens any data. `meridian config check` takes the same
arguments, validates them and prints each value with its source. Secrets are never printed.
SIGHUP [reloads](../install.md#signals) a few keys; the others need a restart.

```toml
[node]
name = "local-1"
data_dir = "/var/lib/meridian"

[cluster]
name = "shop"
secret = "replace with a long random string"
topology = "three-node"       # built in; or the path of a .toml file
seeds = ["10.0.0.1:5001", "10.0.0.2:5001"]

[internode]
listen = "10.0.0.1:5001"

[listen]
resp = "10.0.0.1:7001"
rest = "10.0.0.1:8001"
grpc = "10.0.0.1:9001"
password = "replace with the client password"

[tls]
cert_file = "certs/node-local-1.crt"
key_file = "certs/node-local-1.key"
ca_file = "certs/ca.crt"
```
"#;

const TAIL: &str = "
## `[peers]`

Optional with `cluster.seeds`. A key names a node of the initial topology, and its value is the `host:port` at which
this node dials it, for example through a tunnel. The entry takes precedence over the address that the node advertises,
unless it is one that the node advertised earlier. A node ignores its own entry, so all nodes can share one table.

## Memory use

[`storage.memory_mb`](../sizing.md#memory-budget) is the budget of the process. These parts have limits of their own, so they can exceed a small budget:

- About 6 KiB per idle Redis connection, and 25 KiB per HTTP connection
- The [open watches](limits.md#requests), each of which has its position and the buffers of its stream
- About 1.7 bytes per stored key for filters and indexes
- Two WAL buffers, each an eighth of the memtables (4 to 32 MiB) plus one write, and internode messages in flight
- 128 MiB if `SPOP`, `ZPOPMIN` or similar commands are used on large sets
- 68 MiB for cached merge results above 64 KiB
- Running merges, each counted as 16 times its input, and an Automerge compaction: together up to the budget
- A quarter of the budget for the sandboxes and the compiled code of the merge functions that were used last
";

/// The reference page.
#[must_use]
pub fn reference() -> String {
    let mut page = HEAD.to_owned();
    let mut current = "";
    for key in KEYS {
        let (section, name) = key.path.split_once('.').unwrap_or_default();
        if section != current {
            current = section;
            page += &format!("\n## `[{section}]`\n\n");
            page += "| Key | Default | Values | Description |\n|---|---|---|---|\n";
        }
        page += &row(name, key);
    }
    page + TAIL
}

fn row(name: &str, key: &Key) -> String {
    let default = match key.default {
        Default::Required(_) | Default::Unset => key.default.to_string(),
        value => format!("`{value}`"),
    };
    let values = match key.kind {
        Kind::Text | Kind::Secret => "string",
        Kind::Path => "path",
        Kind::Address => "IP:port",
        Kind::Switchable => "IP:port or off",
        Kind::Number { .. } | Kind::Word(_) | Kind::Bool => &key.kind.allowed(),
    };
    format!("| `{name}` | {default} | {values} | {} |\n", key.about)
}
