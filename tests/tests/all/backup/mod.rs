//! `meridian backup` and `meridian restore` on real clusters.

mod changes;
mod clusters;
pub(crate) mod data;
mod defaults;
mod elements;
mod item_watches;
mod items;
pub(crate) mod large_keys;
mod live_data;
mod outages;
mod partitions;
mod races;
mod repairs;
mod row_watches;
mod s3;
mod s3_faults;
mod streams;
pub(crate) mod timelines;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use meridian_tests::binary;
use serde_json::Value;

/// A backup location, and the environment that commands need for it.
struct Location {
    name: String,
    environment: Vec<(&'static str, String)>,
}

impl Location {
    fn directory(path: &Path) -> Self {
        Self { name: path.display().to_string(), environment: Vec::new() }
    }

    fn s3(address: &str, secret: &str) -> Self {
        let environment = vec![
            ("MERIDIAN_S3_ENDPOINT", format!("http://{address}")),
            ("AWS_ACCESS_KEY_ID", "key".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", secret.to_owned()),
        ];
        Self { name: "s3://bucket/some/prefix".to_owned(), environment }
    }

    /// The command `meridian WORDS --json LOCATION`. It inherits no credentials or proxy settings.
    fn command(&self, words: &str) -> Result<Command> {
        let mut command = Command::new(binary()?);
        command.args(words.split_whitespace()).args(["--json", &self.name]).stdin(Stdio::null());
        command.env_clear().env("MERIDIAN_TIMEOUT", "1m").envs(self.environment.clone());
        Ok(command)
    }

    fn run(&self, words: &str) -> Result<Value> {
        let output = self.command(words)?.output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Checks that a command exits with 1 and prints `expected`.
    fn refuses(&self, words: &str, expected: &str) -> Result<()> {
        let output = self.command(words)?.output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(1) && text.contains(expected), "{words}: {text}");
        Ok(())
    }

    /// Takes a full backup, and returns the indexes of each table. They are equal if and only if
    /// the tables' contents are.
    fn fingerprints(&self, options: &str) -> Result<BTreeMap<String, Value>> {
        let created = self.run(&format!("backup create --full {options}"))?;
        let file = format!("{}/backups/{}.manifest", self.name, created["id"].as_str().unwrap());
        let manifest = std::fs::read_to_string(file)?;
        let manifest: Value = serde_json::from_str(manifest.split_once('\n').unwrap().1)?;
        let entry = |table: &Value| {
            let indexes = table["parts"].as_array().unwrap().iter().map(|it| it["index"].clone());
            let all = Value::from_iter(indexes.chain([table["options"].clone()]));
            (table["name"].as_str().unwrap().to_owned(), all)
        };
        Ok(manifest["tables"].as_array().unwrap().iter().map(entry).collect())
    }
}

/// All files below a directory, which may be missing.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
