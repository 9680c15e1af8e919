//! Runs the commands of `docs/chaos-application.md` on the shop in `examples/shop`.

use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context, Result};
use meridian_tests::binary;

const GUIDE: &str = include_str!("../../docs/chaos-application.md");

/// Runs the first command of the guide that has `word`. Returns its status, its output and a file.
fn run(word: &str, file: &str) -> Result<(Option<i32>, String, String)> {
    let guide = GUIDE.replace("\\\n", " ");
    let mut commands = guide.lines().filter(|line| line.starts_with("meridian chaos run"));
    let command = commands.find(|line| line.contains(word)).context("no such command")?;
    let folder = tempfile::tempdir()?;
    symlink(env!("CARGO_MANIFEST_DIR"), folder.path().join("examples"))?;
    symlink(binary()?, folder.path().join("meridian"))?;
    let command = format!("PATH=\"$PWD:$PATH\"; {command}");
    let output = Command::new("sh").args(["-c", &command]).current_dir(&folder).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let file = std::fs::read_to_string(folder.path().join(file)).with_context(|| text.clone())?;
    Ok((output.status.code(), text, file))
}

#[test]
fn the_shop_loses_updates_on_an_lww_table_and_the_report_shows_why() -> Result<()> {
    let (code, text, report) = run("setup.sh lww", "report.html")?;
    assert!(
        code == Some(1) && text.contains("failed: application-verify; expected no findings"),
        "{text}"
    );
    for part in [
        "Failed: discarded writes in ",
        "of table shop.carts",
        "<td>discarded</td>",
        "us-1 &lt;-&gt; eu-1 cut",
        "of 72 updates were lost",
        "<td>REST PUT /v1/kv</td>",
        " -- python3 examples/shop/shop.py run",
    ] {
        assert!(report.contains(part), "{part}: {text}");
    }
    Ok(())
}

#[test]
fn the_shop_loses_nothing_with_its_merge_function() -> Result<()> {
    assert!(GUIDE.contains(include_str!("../shop/cart.js")));
    assert!(GUIDE.contains(include_str!("../shop/partition.toml")));
    let (code, text, junit) = run("setup.sh merge:cart", "results.xml")?;
    assert_eq!(code, Some(0), "{text}");
    assert!(junit.contains(r#"name="no findings""#), "{junit}");
    assert!(junit.contains(">0 of 72 updates were lost"), "{junit}");
    Ok(())
}
