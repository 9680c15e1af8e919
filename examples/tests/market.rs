//! Runs the `market` program during the first partition of `meridian chaos run partition`.

use std::process::Command;

use anyhow::Result;
use meridian_tests::binary;

#[test]
fn the_market_passes_its_checks_in_a_partition() -> Result<()> {
    let arguments =
        ["chaos", "run", "partition", "--until", "9s", "--", env!("CARGO_BIN_EXE_market")];
    let output = Command::new(binary()?).args(arguments).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert!(output.status.success(), "{text}");
    assert!(text.contains(" of 54 tickets") && !text.contains("bought 0 "), "{text}");
    Ok(())
}
