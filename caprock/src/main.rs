//! The `caprock` binary, which contains the master, the agent and the operator commands.
//!
//! Reading order: [`cli`] (every command with its flags), [`cmd`] (a file per command),
//! [`config_file`], [`output`].

// The comments of flags are also their help text, where markup would be printed.
#![allow(rustdoc::bare_urls)]

#[cfg(test)]
mod access_reference;
#[cfg(test)]
mod api_reference;
mod bearer;
mod cli;
mod cmd;
mod config_file;
mod connection;
mod contexts;
#[cfg(test)]
mod flag_effects_test;
mod hints;
mod in_task;
mod json_lines;
mod learned;
mod logging;
mod memory;
mod older_master;
mod operator;
mod output;
mod permanent;
#[cfg(test)]
mod reference;
mod shown_flags;
mod stop;
mod systemd;
mod teams;
#[cfg(test)]
mod units_test;
mod user;
mod wrong_port;

use std::io::IsTerminal;
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::time::Duration;

use caprock_master::watchdog;
use caprock_process::log_queue;

use crate::cli::cluster::{ClientCommand, ClusterCommand, OfferCommand, RoleCommand};
use crate::cli::operate::{FrameworkCommand, ReservationCommand};
use crate::cli::{Cli, Command, Kind};
use crate::permanent::Permanent;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

fn main() -> ExitCode {
    // The last lines of a server's log are also written if this thread panics.
    let status = std::panic::catch_unwind(dispatch);
    log_queue::flush();
    status.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn dispatch() -> ExitCode {
    // A helper starts for every check and a watchdog for every leader, so both skip the cost of
    // the argument parser, the async runtime and logging.
    let mut arguments = std::env::args_os().skip(1);
    let first = arguments.next().unwrap_or_default();
    if first == "launch" {
        return caprock_agent::launcher::main(arguments);
    }
    if first == watchdog::ARGUMENT {
        return watchdog::run().map_or_else(|error| failure(&error), |()| ExitCode::SUCCESS);
    }
    if first == cmd::completions::NAMES {
        return cmd::completions::names(&arguments.next().unwrap_or_default().to_string_lossy());
    }
    let mut cli = match config_file::parse_with_file(std::env::args_os()) {
        Ok(matches) => matches,
        Err(config_file::Failure::Usage(error)) => {
            hints::add(connection::hide_password(error), std::env::args_os()).exit()
        }
        Err(config_file::Failure::File(error)) => return failure(&error),
    };
    if let Err(error) = cmd::drill::replace_old_reports(&cli.command) {
        return failure(&error);
    }
    if let Command::Doctor(flags) = &mut cli.command {
        cmd::doctor::take_agent_defaults(flags, &mut cli.connection);
    }
    cli.connection.install();
    if cli.command.asks_a_cluster() || matches!(cli.command, Command::Login(_)) {
        learned::keep_members();
    }
    let prepared = match cli.command.asks_a_cluster() {
        true => operator::share().and_then(|()| learned::load_epochs()),
        false => Ok(()),
    };
    if let Err(error) = prepared {
        return failure(&error);
    }
    if let Some(advice) = wrong_port::before(&cli.command) {
        return failure(&anyhow::anyhow!(advice));
    }
    if cli.connection.watch {
        return watch();
    }
    // These two report a cluster that does not answer in their output.
    let is_report = matches!(
        cli.command,
        Command::Cluster(ClusterCommand::Status(_)) | Command::Quorum(_)
    );
    let result = run(cli);
    cmd::login::renewal::check();
    learned::store_epochs();
    match result {
        Ok(status) if is_report && status != ExitCode::SUCCESS => {
            if let Some(advice) = wrong_port::after_failure(None) {
                eprintln!("caprock: {advice}");
            }
            status
        }
        Ok(status) => status,
        Err(error) => {
            let advice = wrong_port::after_failure(Some(&error));
            match advice.or_else(|| older_master::after_failure(&error)) {
                Some(advice) => failure(&error.context(advice)),
                None => failure(&connection::explain(error)),
            }
        }
    }
}

/// Repeats the command for `--watch`, until Ctrl-C or until the reader of its output is gone.
fn watch() -> ExitCode {
    output::exit_when_closed();
    while let Ok(cli) = config_file::parse_with_file(std::env::args_os()) {
        if std::io::stdout().is_terminal() {
            print!("{CLEAR_SCREEN}");
        }
        // The empty write flushes the `print!` above, whose output must appear before any error.
        let result = output::write_out(b"").and_then(|()| run(cli));
        if let Err(error) = result {
            // The next round may succeed, so the error is only shown.
            let _ = failure(&connection::explain(error));
        }
        if output::is_closed() {
            return ExitCode::SUCCESS;
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
    failure(&anyhow::anyhow!("the context is no longer usable"))
}

/// Prints a one-line error to stderr. Scripts rely on the exit status.
fn failure(error: &anyhow::Error) -> ExitCode {
    log_queue::print(&format!(
        "caprock: {}",
        output::visible_lines(format!("{error:#}").trim_end())
    ));
    if error.is::<Permanent>() {
        return ExitCode::from(Permanent::EXIT_STATUS);
    }
    match error.is::<cmd::outage::UnknownResult>() {
        true => ExitCode::from(cmd::outage::EXIT_STATUS),
        false => ExitCode::FAILURE,
    }
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    match cli.command {
        Command::Master(flags) => cmd::master::run(&flags),
        Command::Agent(flags) => cmd::agent::run(&flags),
        Command::Gateway(flags) => cmd::gateway::run(&flags),
        Command::Dev(flags) => cmd::dev::run(&flags),
        Command::Job(flags) => cmd::job::run(&flags),
        Command::Usage(flags) => cmd::usage::run(&flags),
        Command::Service(flags) => cmd::service::run(&flags),
        Command::Secret(flags) => cmd::secret::run(&flags),
        Command::Team(flags) => cmd::team::run(&flags),
        Command::Quorum(flags) => cmd::quorum::run(&flags),
        Command::Login(flags) => cmd::login::run(&flags),
        Command::Logout(query) => cmd::logout::run(query.output),
        Command::Whoami(query) => cmd::whoami::run(&query),
        Command::Settings(command) => cmd::settings::run(&command),
        Command::User(command) => cmd::user::run(&command),
        Command::Context(flags) => cmd::context::run(&flags),
        Command::Token(flags) => cmd::token::run(&flags),
        Command::Doctor(flags) => cmd::doctor::run(&flags),
        Command::Cert(flags) => cmd::cert::run(&flags),
        Command::Snapshot(flags) => cmd::snapshot::run(&flags),
        Command::Restore(command) => cmd::restore::run(&command),
        Command::Migrate(flags) => cmd::migrate::run(&flags),
        Command::Ui(flags) => cmd::ui::run(&flags),
        Command::Task(flags) => cmd::task::run(&flags),
        Command::Maintenance(flags) => cmd::maintenance::run(&flags),
        Command::Weight(flags) => cmd::weight::run(&flags),
        Command::Volume(flags) => cmd::volume::run(&flags),
        Command::Bench(flags) => cmd::bench::run(&flags),
        Command::Quota(flags) => cmd::quota::run(&flags),
        Command::Cluster(command) => match command {
            ClusterCommand::Status(flags) => cmd::status::run(&flags),
            ClusterCommand::Events(flags) => cmd::events::run(&flags),
            ClusterCommand::Audit(flags) => cmd::audit::run(&flags),
            ClusterCommand::Open(flags) => cmd::openings::open(&flags),
            ClusterCommand::Openings(flags) => cmd::openings::list(&flags),
            ClusterCommand::Close(flags) => cmd::openings::close(&flags),
            ClusterCommand::Simulate(flags) => cmd::simulate::run(&flags),
            ClusterCommand::Drill(flags) => cmd::drill::run(&flags),
            ClusterCommand::Debug(flags) => cmd::debug::run(&flags),
        },
        Command::Framework(flags) => match flags.command {
            FrameworkCommand::List(flags) => cmd::frameworks::run(&flags),
            FrameworkCommand::Explain(flags) => cmd::explain::run(Kind::Framework, &flags),
            FrameworkCommand::Teardown(flags) => cmd::teardown::run(&flags),
        },
        Command::Reservation(command) => match command {
            ReservationCommand::Create(flags) => cmd::reservation::reserve(&flags),
            ReservationCommand::Delete(flags) => cmd::reservation::unreserve(&flags),
        },
        Command::Role(RoleCommand::List(flags)) => cmd::roles::run(&flags),
        Command::Role(RoleCommand::Explain(flags)) => cmd::explain::run(Kind::Role, &flags),
        Command::Client(ClientCommand::List(flags)) => cmd::clients::run(&flags),
        Command::Offer(OfferCommand::List(flags)) => cmd::offers::run(&flags),
        Command::Version(format) => cmd::version::run(format.output),
        Command::Completions { shell } => cmd::completions::run(shell),
        Command::Man { dir, format } => cmd::man::run(&dir, format.output),
    }
}

/// Runs the future of a client command on a single-threaded runtime.
fn block_on<F: Future>(future: F) -> anyhow::Result<F::Output> {
    // Behind a trait object, the runtime's code is generated once instead of for every command.
    fn run(future: Pin<&mut dyn Future<Output = ()>>) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(future);
        Ok(())
    }
    let (future, mut output) = (Box::pin(future), None);
    run(pin!(async { output = Some(future.await) }))?;
    Ok(output.expect("the runtime has completed the future"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_help_text() {
        for command in Cli::command().get_subcommands() {
            assert!(
                command.get_about().is_some(),
                "{} has no help",
                command.get_name()
            );
        }
    }

    #[test]
    fn every_visible_argument_has_help_text() {
        let mut pending = vec![Cli::command()];
        while let Some(command) = pending.pop() {
            for argument in command.get_arguments().filter(|it| !it.is_hide_set()) {
                assert!(
                    argument.get_help().is_some(),
                    "{} of {} has no help",
                    argument.get_id(),
                    command.get_name()
                );
            }
            let visible = command.get_subcommands().filter(|it| !it.is_hide_set());
            pending.extend(visible.cloned());
        }
    }

    #[test]
    fn a_wrong_flag_is_an_error() {
        assert!(Cli::try_parse_from(["caprock", "master", "--no-such-flag"]).is_err());
    }
}
