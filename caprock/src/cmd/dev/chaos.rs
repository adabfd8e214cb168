//! `caprock dev --chaos`: a drill of the local masters, for testing a framework.

use std::process::{Command, ExitCode};
use std::time::Duration;

use caprock_drill::{Drill, Faults, Settings, progress};
use caprock_local_cluster::Certificates;
use caprock_model::team;

use super::Member;
use crate::cli::drill::ChaosFlags;
use crate::cmd::drill::{Outputs, conduct};

const TIMEOUT: Duration = Duration::from_secs(10);
/// It includes the wait for a framework, whose command may have to compile it first.
const DEADLINE: Duration = Duration::from_secs(600);

pub async fn run(
    flags: &ChaosFlags,
    addresses: &str,
    masters: &mut [Member],
    tls: Option<&Certificates>,
) -> anyhow::Result<ExitCode> {
    let settings = Settings {
        masters: addresses.parse()?,
        timeout: TIMEOUT,
        team: team::DEFAULT.to_owned(),
        role: None,
        user: crate::user::current(),
        max_gap: flags.max_gap,
        deadline: DEADLINE,
        fault_duration: None,
        keeps_going: false,
        probe: None,
    };
    let faults = Faults::Signals {
        masters: masters.iter_mut().map(|it| &mut it.process).collect(),
        seed: flags
            .seed
            .unwrap_or_else(|| uuid::Uuid::new_v4().as_fields().0.into()),
    };
    let mut drill = Drill::prepare(settings, faults, flags.rounds.map(usize::from)).await?;
    if !flags.command.is_empty() {
        let words = Vec::from_iter(flags.command.iter().map(|it| it.to_string_lossy()));
        drill.commands.insert("framework", words.join(" "));
    }
    progress(&drill.plan);
    let identity = tls.map(|it| it.of_first_master().path().display().to_string());
    let mut variables = vec![("CAPROCK_MASTERS", addresses.to_owned())];
    variables.extend(identity.map(|it| ("CAPROCK_IDENTITY", it)));
    let mut command = flags.command.split_first().map(|(program, arguments)| {
        let mut command = Command::new(program);
        // A context would override the masters, and lead the framework to a real cluster.
        command
            .args(arguments)
            .envs(variables.clone())
            .env_remove("CAPROCK_CONTEXT");
        command
    });
    if command.is_none() {
        progress("Start your framework with these variables. Ctrl-C ends the test with a report.");
        for (name, value) in &variables {
            progress(&format!("  export {name}={value}"));
        }
    }
    conduct(drill, command.as_mut(), Outputs::of_chaos(flags)).await
}
