//! `caprock run`: a one-off framework that launches a command and waits for it.

mod framework;
pub(super) mod output;
mod progress;
mod waiting;

use std::process::ExitCode;

use anyhow::Context;
use caprock_model::DurationMs;
use caprock_process::open_files;

use crate::block_on;
use crate::cli::RunFlags;
use crate::output::Format;
use crate::teams::Selection;
use framework::{Framework, Verdict};

/// The exit status when the deadline passes first.
const TIMED_OUT: u8 = 124;

/// Takes the role and the user from the team, unless flags name them. The role decides which team
/// the framework belongs to.
fn act_in_team(flags: &mut RunFlags, selection: &Selection) -> anyhow::Result<()> {
    flags.role = selection.role(flags.role.as_deref())?;
    let owner = flags.role.as_ref().and_then(|it| selection.owner_of(it));
    let first_user = owner.and_then(|team| team.users.first().cloned());
    flags.user = flags.user.take().or(first_user);
    Ok(())
}

pub fn run(mut flags: RunFlags) -> anyhow::Result<ExitCode> {
    let variables = super::env_flag::parse(&flags.environment)?.into_iter();
    flags.environment = Vec::from_iter(variables.map(|(name, value)| format!("{name}={value}")));
    for uri in &flags.uris {
        super::fetch_flag::check(uri)?;
    }
    // Each instance needs a few connections. A low limit still allows some instances, so only warn.
    if let Err(error) = open_files::raise() {
        eprintln!("caprock: {error}");
    }
    let operator = super::lookup::operator(&flags.target);
    let selection = block_on(Selection::fetch(&operator))??;
    act_in_team(&mut flags, &selection)?;
    let (deadline, format) = (flags.deadline, flags.output);
    let mut framework = Framework::new(flags)?;
    let verdict = block_on(async {
        let interrupted = crate::stop::stop_signal().context("cannot handle Ctrl-C")?;
        let work = async {
            match deadline {
                Some(limit) => tokio::time::timeout(limit, framework.run()).await.ok(),
                None => Some(framework.run().await),
            }
        };
        let result = tokio::select! {
            result = work => result.unwrap_or(Ok(Verdict::TimedOut)),
            () = interrupted => Ok(Verdict::Interrupted),
        };
        framework.end().await;
        result
    })??;
    if let (Verdict::TimedOut, Some(limit)) = (verdict, deadline) {
        let limit = DurationMs::from(limit);
        eprintln!("caprock: not finished within {limit}; killing the remaining instances");
    }
    if format == Format::Json {
        crate::output::print_one(&framework.result(verdict))?;
    }
    Ok(match verdict {
        Verdict::Finished => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::TimedOut => ExitCode::from(TIMED_OUT),
        Verdict::Interrupted => ExitCode::from(130),
    })
}
