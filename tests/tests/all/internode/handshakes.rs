//! Nodes that the cluster must refuse, and similar ones that it must admit.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_tests::eventually;
use meridian_tests::release::free_address;

use super::servers::{Deployment, SECRET};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_configuration_is_refused_and_doctor_names_the_difference() -> Result<()>
{
    let deployment = Deployment::new(3)?;
    let [first, _second] = deployment.start().await?;
    let edited = |old, new| format!("cluster.topology={}", deployment.topology.replace(old, new));
    let cases = [
        (edited("'r2'", "'r0'"), "n2 in dc, rack r0"),
        (edited("about", "partitioner = 'md5'\nabout"), "`md5`"),
        (edited("dc = 3", "dc = 2"), "`dc=2`"),
        (edited("= 8", "= 64"), "vnode count"),
        (format!("cluster.secret=not {SECRET}"), "cluster.secret is not the same"),
    ];
    for (setting, difference) in cases {
        let log = deployment.spawn(2, &[setting])?.fails().await?;
        let doctor = first.cli(&["doctor"])?;
        ensure!(log.contains("refused this node") && log.contains(difference), "{log}");
        ensure!(doctor.contains("with n2 was refused") && doctor.contains(difference), "{doctor}");
        ensure!(![log, doctor, first.log()].concat().contains(SECRET));
        std::fs::remove_dir_all(deployment.data_dir(2))?;
    }
    let corrected = deployment.spawn(2, &[edited("about = 'test'", "about = 'reworded'")])?;
    corrected.sees(3).await?;
    // The node may have heard of `first` from the other peer, before their own handshake.
    let doctor = || first.cli(&["doctor"]).unwrap_or_default();
    let is_clear = |it: String| it.contains("findings") && !it.contains("handshake");
    eventually("the refusal is cleared", async || is_clear(doctor())).await.with_context(doctor)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misconfigured_node_that_starts_first_does_not_stop_the_others() -> Result<()> {
    let deployment = Deployment::new(3)?;
    let wrong = deployment.spawn(2, &[format!("cluster.secret=not {SECRET}")])?;
    wrong.sees(1).await?;
    let [first, _second] = deployment.start().await?;
    let log = wrong.fails().await?;
    ensure!(log.contains("refused this node"), "{log}");
    first.sees(2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_is_refused_but_a_restart_or_a_replacement_is_not() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let [witness, original] = deployment.start().await?;
    original.stop().await?;
    let (copy, empty) = (deployment.data_dir(8), deployment.data_dir(9));
    ensure!(
        Command::new("cp").arg("-a").arg(deployment.data_dir(1)).arg(&copy).status()?.success()
    );
    let mut original = deployment.spawn(1, &[])?;
    original.sees(2).await?;

    for data_dir in [copy, empty] {
        let elsewhere = [
            format!("node.data_dir={}", data_dir.display()),
            format!("internode.listen={}", free_address()?),
        ];
        let log = deployment.spawn(1, &elsewhere)?.fails().await?;
        ensure!(log.contains("already running as n1 and is connected to n0"), "{log}");
    }
    ensure!(!original.log().contains("link is down"), "{}", original.log());
    let doctor = witness.cli(&["doctor"])?;
    ensure!(doctor.contains("with n1 was refused: another process"), "{doctor}");

    for is_wiped in [false, true] {
        drop(original);
        if is_wiped {
            std::fs::remove_dir_all(deployment.data_dir(1))?;
        }
        original = deployment.spawn(1, &[])?;
        original.sees(2).await?;
    }
    Ok(())
}
