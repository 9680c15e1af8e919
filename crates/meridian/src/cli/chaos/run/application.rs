//! The user's application: a setup step, a command beside the built-in clients, and a verify step.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use meridian_chaos::application::ClientLinks;
use meridian_chaos::history::{Exit, History, Phase, Step};
use meridian_chaos::live::{Experiment, Inspector, Start};
use meridian_chaos::scenario::Scenario;
use meridian_types::NodeId;
use tokio::time::Instant;

use super::Runner;
use super::step::Launcher;
use crate::cli::data::show_sort_key;
use crate::dev::Addresses;
use crate::shell;

#[derive(Debug, Args)]
pub(super) struct ApplicationArgs {
    /// Run this shell command before the faults, such as to create the application's tables.
    #[arg(long, value_name = "COMMAND", requires = "application")]
    setup: Option<String>,
    /// Run this shell command when the application has exited and all datacenters have its writes.
    #[arg(long, value_name = "COMMAND", requires = "application")]
    verify: Option<String>,
    /// Also run this application during the faults, and report its requests and the conflicts in
    /// its data. It gets the endpoints in its environment and must exit with 0.
    #[arg(id = "application", last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl ApplicationArgs {
    pub(super) fn is_given(&self) -> bool {
        !self.command.is_empty()
    }

    /// What a command line ends with to run the application again.
    pub(super) fn replay(&self) -> String {
        let steps = [("--setup", &self.setup), ("--verify", &self.verify)].into_iter();
        let steps = steps.filter_map(|(name, step)| Some(shell::option(name, step.as_ref()?)));
        let command = self.is_given().then(|| format!("-- {}", self.command_line()));
        steps.chain(command).map(|words| format!(" {words}")).collect()
    }

    fn command_line(&self) -> String {
        Vec::from_iter(self.command.iter().map(shell::quote)).join(" ")
    }
}

/// How the application reaches the cluster.
pub(super) struct Route<'a> {
    pub(super) addresses: &'a BTreeMap<NodeId, Addresses>,
    /// The proxies at those addresses, if there are any.
    pub(super) links: Option<&'a ClientLinks>,
}

impl Runner<'_> {
    /// Runs the application's steps around `faults`, which runs the built-in clients too.
    pub(super) async fn with_application(
        &self,
        experiment: &Experiment,
        route: Route<'_>,
        faults: impl AsyncFnOnce(Start) -> History,
    ) -> Result<(History, Start)> {
        let args = &self.args.application;
        let Some((program, arguments)) = args.command.split_first() else {
            let start = super::start()?;
            return Ok((faults(start).await, start));
        };
        let mut launcher = Launcher::new(environment(&self.scenario, route.addresses));
        let inspector = Inspector::new(experiment, route.links, show_sort_key).await;
        let inspector = inspector.context("cannot list the tables")?;
        let setup = self.shell_step(Phase::Setup, &args.setup, &mut launcher, None).await?;
        if let Some(setup) = setup.as_ref().filter(|step| step.exit != Exit::Passed) {
            let mut history = History::new(&self.scenario, self.seed);
            history.incomplete = Some("the setup step did not pass".to_owned());
            history.application.steps.push(setup.clone());
            return Ok((history, super::start()?));
        } else if setup.is_some() {
            // The faults notice an interrupt too.
            let _ = self.until_interrupted(inspector.prepare()).await;
        }
        let start = super::start()?;
        let running = launcher.start(Phase::Run, args.command_line(), (program, arguments))?;
        let run = async {
            let history = faults(start).await;
            let limit = Duration::from_micros((history.healed + self.scenario.heal).0);
            let step = running.finish(start.instant + limit, Some(&start), self.interrupt.clone());
            (step.await, history)
        };
        let (step, mut history) = tokio::select! {
            ended = Box::pin(run) => ended,
            never = Box::pin(inspector.follow()) => match never {},
        };
        if history.incomplete.is_none() {
            self.output.note("examining the application's data ...");
            let examined = Box::pin(inspector.examine(&start, &history.faults));
            if self.until_interrupted(examined).await.is_none() {
                history.incomplete = Some("interrupted".to_owned());
            }
        }
        history.application = inspector.finish(&start, &history.faults);
        let verify = match history.incomplete.is_none() && step.exit != Exit::Killed {
            true => {
                self.shell_step(Phase::Verify, &args.verify, &mut launcher, Some(&start)).await?
            }
            false => None,
        };
        history.application.steps.extend([setup, Some(step), verify].into_iter().flatten());
        if *self.interrupt.borrow() {
            history.incomplete.get_or_insert_with(|| "interrupted".to_owned());
        }
        Ok((history, start))
    }

    /// Runs the setup or verify step, if there is one, for at most the scenario's `heal` time.
    async fn shell_step(
        &self,
        phase: Phase,
        command: &Option<String>,
        launcher: &mut Launcher,
        start: Option<&Start>,
    ) -> Result<Option<Step>> {
        let Some(command) = command else { return Ok(None) };
        self.output.note(format_args!("running {phase} ..."));
        let arguments = ["-c".to_owned(), command.clone()];
        let running = launcher.start(phase, command.clone(), ("sh", &arguments))?;
        let deadline = Instant::now() + Duration::from_micros(self.scenario.heal.0);
        Ok(Some(running.finish(deadline, start, self.interrupt.clone()).await))
    }
}

/// Comma-separated addresses for each protocol, of the cluster and of each datacenter.
fn environment(
    scenario: &Scenario,
    addresses: &BTreeMap<NodeId, Addresses>,
) -> BTreeMap<String, String> {
    let topology = scenario.shape.topology();
    let mut lists: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (id, Addresses { grpc, resp, rest }) in addresses {
        let dc = topology.dc_of(*id).and_then(|dc| topology.dc_name(dc)).unwrap_or_default();
        let dc = dc.to_uppercase().replace('-', "_");
        for (protocol, address) in [("GRPC", grpc), ("RESP", resp), ("REST", rest)] {
            for name in [format!("CHAOS_{protocol}"), format!("CHAOS_{protocol}_{dc}")] {
                lists.entry(name).or_default().extend((!address.is_empty()).then_some(&**address));
            }
        }
    }
    let seconds = scenario.sim.to_millis().div_ceil(1_000).to_string();
    let lists = lists.into_iter().map(|(name, list)| (name, list.join(",")));
    lists.chain([("CHAOS_SECONDS".to_owned(), seconds)]).collect()
}
