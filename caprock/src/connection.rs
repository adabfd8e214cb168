//! The flags that every command with `--masters` has: which context, credentials and team.
//!
//! A flag overrides the environment, which overrides the current context. A context that is named
//! with `--context` overrides the environment, so that a forgotten variable cannot redirect it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context as _, bail};
use caprock_client::{AccessProblem, ClientError, Masters};
use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, value_parser};

use crate::cli::{Cli, values};
use crate::config_file::Failure;
use crate::contexts::{self, Context, Contexts, Login};

/// The heading of these flags in the help.
pub const HEADING: &str = "Cluster and login";
const CONTEXT: &str = "context";
const MASTERS: &str = "masters";
const TEAM: &str = "selected_team";
const WATCH: &str = "watch_output";
/// The environment variable for the password. There is no flag, because other users can read the
/// arguments of a process.
const SECRET_VARIABLE: &str = "CAPROCK_SECRET";
/// The commands that only display something and so can be repeated with `--watch`.
const WATCHABLE: [&str; 6] = ["explain", "files", "history", "list", "status", "top"];

/// The commands that act in a team, with all their subcommands.
const IN_A_TEAM: [&str; 11] = [
    "drill",
    "events",
    "explain",
    "framework",
    "job",
    "reservation",
    "secret",
    "service",
    "task",
    "usage",
    "volume",
];

static CURRENT: OnceLock<Connection> = OnceLock::new();

/// How this command reaches its cluster.
#[derive(Debug, Clone, Default)]
pub struct Connection {
    /// The name of the context in use.
    pub context: Option<String>,
    /// The addresses from `--masters` or the context. It is empty for the default.
    pub masters: Vec<String>,
    pub login: Login,
    /// The team that the user has selected. Its name is valid.
    pub team: Option<String>,
    /// Whether a master was given as `https://`. If so, all masters that it refers to must use TLS
    /// too.
    pub requires_tls: bool,
    /// Whether `--watch` was given, which repeats the command.
    pub watch: bool,
}

impl Connection {
    /// Returns the settings of this process.
    pub fn current() -> &'static Self {
        CURRENT.get_or_init(Self::default)
    }

    /// Makes these the settings of this process. Later calls have no effect.
    pub fn install(&self) {
        CURRENT.get_or_init(|| self.clone());
    }

    /// Returns the masters of this command, for code that does not have its flags.
    pub fn target(&self) -> anyhow::Result<Masters> {
        match self.masters.as_slice() {
            [] => values::masters(values::LOCAL_MASTER),
            addresses => values::masters(&addresses.join(",")),
        }
    }

    /// Returns the principal and its password, if there is a principal.
    pub fn password(&self) -> anyhow::Result<Option<(&str, String)>> {
        let Some(principal) = &self.login.principal else {
            return Ok(None);
        };
        let secret = match (&self.login.secret_file, std::env::var(SECRET_VARIABLE)) {
            (Some(file), _) => caprock_process::source::read_file(file)
                .with_context(|| format!("cannot read the password file {}", file.display()))?,
            (None, Ok(secret)) if !secret.is_empty() => secret,
            (None, _) => bail!(
                "principal '{principal}' has no password: pass --secret-file FILE, or set \
                 {SECRET_VARIABLE}"
            ),
        };
        let secret = secret.trim_end_matches(['\r', '\n']).to_owned();
        Ok(Some((principal, secret)))
    }
}

/// Adds the flags to a command, and to its subcommands, if it talks to a cluster.
pub fn add_flags(command: Command) -> Command {
    if command.get_name() == "bench" {
        return command;
    }
    with_flags(command, false)
}

fn with_flags(command: Command, is_in_a_team: bool) -> Command {
    let is_in_a_team = is_in_a_team || IN_A_TEAM.contains(&command.get_name());
    // `team list` marks the team that the other commands would act in.
    let is_team = command.get_name() == "team";
    let command = command.mut_subcommands(|inner| {
        let lists_teams = is_team && inner.get_name() == "list";
        with_flags(inner, is_in_a_team || lists_teams)
    });
    if !has(&command, MASTERS) || !has(&command, "timeout") {
        return command;
    }
    let flag = |id: &'static str, value: &'static str, help: &'static str| {
        let flag = Arg::new(id).long(id.replace('_', "-")).value_name(value);
        flag.help(help).help_heading(HEADING)
    };
    let path = |id, value, help| flag(id, value, help).value_parser(value_parser!(PathBuf));
    let mut flags = vec![
        flag(CONTEXT, "NAME", "Cluster to use; see `caprock context`"),
        path(
            "identity",
            "DIR",
            "Directory of the credentials from `caprock login`, or none",
        ),
        path(
            "ca_file",
            "FILE",
            "PEM file with the masters' CA certificates; enables TLS",
        ),
    ];
    if is_in_a_team {
        let help = "Team to act in [default: the context's team, your only team, or default]";
        let team = flag(TEAM, "NAME", help).long("team");
        flags.push(team.value_parser(crate::cli::team_name));
    }
    // `login` has flags of its own for the credentials that it exchanges for a certificate.
    if command.get_name() != "login" {
        flags.extend([
            flag("principal", "NAME", "User name for password authentication"),
            path(
                "secret_file",
                "FILE",
                "File with the password [default: the variable CAPROCK_SECRET]",
            ),
            path("client_cert", "FILE", "Client certificate, in PEM"),
            path(
                "client_key",
                "FILE",
                "Private key of the client certificate [default: in --client-cert]",
            ),
        ]);
    }
    if WATCHABLE.contains(&command.get_name()) && !has(&command, "watch") {
        let watch = Arg::new(WATCH).long("watch").action(ArgAction::SetTrue);
        flags.push(watch.help("Refresh the output every 2 seconds until Ctrl-C"));
    }
    command.args(flags)
}

fn has(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_id() == id)
}

/// The matches of a command line, from the last subcommand to the first.
struct Given<'a>(Vec<&'a ArgMatches>);

impl<'a> Given<'a> {
    fn new(matches: &'a ArgMatches) -> Self {
        let levels = std::iter::successors(Some(matches), |outer| Some(outer.subcommand()?.1));
        let mut levels: Vec<_> = levels.collect();
        levels.reverse();
        Self(levels)
    }

    /// Returns a flag's value from the command line or, where allowed, from the environment.
    fn get<T: Clone + Send + Sync + 'static>(&self, id: &str, environment: bool) -> Option<T> {
        let from = |source| {
            self.0.iter().find_map(|matches| {
                let value = matches.try_get_one::<T>(id).ok()??;
                (matches.value_source(id) == Some(source)).then(|| value.clone())
            })
        };
        let variable = || from(ValueSource::EnvVariable).filter(|_| environment);
        from(ValueSource::CommandLine).or_else(variable)
    }

    /// Returns the selected team. `CAPROCK_TEAM` yields only to the team of a context that the
    /// command line names, because ignoring it would make a command act in another team.
    fn team(&self, of_context: Option<String>) -> anyhow::Result<Option<String>> {
        let context_wins = of_context.is_some() && self.get::<String>(CONTEXT, false).is_some();
        let team = self.get(TEAM, !context_wins).or(of_context);
        let checked = team.as_deref().map(crate::cli::team_name).transpose();
        checked.context("the context is invalid")
    }

    fn login(&self, environment: bool) -> Login {
        Login {
            identity: self.get("identity", environment),
            principal: self.get("principal", environment),
            secret_file: self.get("secret_file", environment),
            ca_file: self.get("ca_file", environment),
            client_cert: self.get("client_cert", environment),
            client_key: self.get("client_key", environment),
        }
    }
}

/// Returns whether the subcommand that was chosen has these flags.
pub fn applies(command: &Command, matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((name, inner)) => command
            .find_subcommand(name)
            .is_some_and(|command| applies(command, inner)),
        None => has(command, CONTEXT),
    }
}

/// Parses the command line again, with the masters of the context as the default.
pub fn parse(command: Command, words: &[OsString], matches: &ArgMatches) -> Result<Cli, Failure> {
    let given = Given::new(matches);
    let named: Option<String> = given.get(CONTEXT, true);
    let environment = named.is_none();
    let masters: Option<Masters> = given.get(MASTERS, environment);
    let chosen = Contexts::load().and_then(|all| choose(&all, named, masters.as_ref()));
    let (name, context) = chosen.map_err(Failure::File)?.unzip();
    let mut context = context.unwrap_or_default();
    let command = match &name {
        Some(name) => {
            let identity = context.login.identity.take();
            context.login.identity = identity.or_else(|| contexts::default_identity(name));
            with_masters(command, &context.masters.join(","), environment)
        }
        None => {
            context.masters = crate::in_task::masters();
            match context.masters.is_empty() {
                true => command,
                false => with_masters(command, &context.masters.join(","), environment),
            }
        }
    };
    let matches = command.try_get_matches_from(words);
    let matches = matches.map_err(Failure::Usage)?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(Failure::Usage)?;
    let addresses = masters.as_ref().map(Masters::addresses);
    let masters = addresses.unwrap_or(&context.masters).to_vec();
    cli.connection = Connection {
        team: given.team(context.team).map_err(Failure::File)?,
        context: name,
        requires_tls: masters
            .iter()
            .any(|address| address.starts_with("https://")),
        masters,
        login: given.login(environment).or(context.login),
        watch: given.get(WATCH, false).unwrap_or_default(),
    };
    Ok(cli)
}

/// Chooses the context to use. The current context applies only to its own masters, so that other
/// masters never receive its password.
fn choose(
    all: &Contexts,
    named: Option<String>,
    masters: Option<&Masters>,
) -> anyhow::Result<Option<(String, Context)>> {
    let is_named = named.is_some();
    let Some(name) = named.or_else(|| all.current.clone()) else {
        return Ok(None);
    };
    let context = all.get(&name)?;
    let mut addresses = masters.iter().flat_map(|masters| masters.addresses());
    let applies = is_named || addresses.all(|address| context.masters.contains(address));
    Ok(applies.then(|| (name, context.clone())))
}

fn with_masters(command: Command, masters: &str, environment: bool) -> Command {
    let command = command.mut_subcommands(|inner| with_masters(inner, masters, environment));
    if !has(&command, CONTEXT) {
        return command;
    }
    command.mut_args(|flag| match (flag.get_id() == MASTERS, environment) {
        (false, _) => flag,
        (true, true) => flag.default_value(masters.to_owned()),
        (true, false) => flag
            .default_value(masters.to_owned())
            .env(Resettable::Reset),
    })
}

/// Keeps a password in an invalid address, such as `ann:PASSWORD@master:5050`, out of the error.
pub fn hide_password(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let hidden = caprock_client::masters::without_password(value);
        if hidden != *value {
            error.insert(ContextKind::InvalidValue, ContextValue::String(hidden));
            let tip = "pass credentials with --principal and --secret-file, not in an address";
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![tip.into()]),
            );
        }
    }
    error
}

/// Prefixes an authentication or TLS error with advice for the user.
pub fn explain(error: anyhow::Error) -> anyhow::Error {
    let problem = error
        .chain()
        .find_map(|cause| cause.downcast_ref::<ClientError>()?.access_problem());
    match problem {
        Some(problem) => error.context(advice(problem)),
        None => error,
    }
}

/// Returns advice on how the user can fix a problem.
pub fn advice(problem: AccessProblem) -> String {
    let connection = Connection::current();
    let login = match &connection.context {
        Some(name) => format!("`caprock login --context {name}`"),
        None => "`caprock login`".to_owned(),
    };
    let lacks_ca = connection.login.ca_file.is_none()
        && connection.context.is_none()
        && (connection.login.principal.is_some() || crate::bearer::is_used());
    match (problem, crate::operator::principal()) {
        (AccessProblem::Unauthenticated, _) if crate::bearer::is_of_login() => {
            format!("your login is no longer valid; run {login}")
        }
        (AccessProblem::Unauthenticated, _) if crate::bearer::is_of_task() => {
            "the masters do not accept the token of this task".to_owned()
        }
        (AccessProblem::Unauthenticated, _) if crate::bearer::is_used() => {
            "the masters do not accept the token from the environment".to_owned()
        }
        (AccessProblem::TlsRequired, _) if crate::bearer::is_used() => {
            "the cluster requires TLS; name its CA with --ca-file or CAPROCK_CA_FILE".to_owned()
        }
        (AccessProblem::TlsRequired | AccessProblem::Certificate, None)
            if connection.context.is_none() && !crate::in_task::masters().is_empty() =>
        {
            "not logged in; to use the cluster from a task, give its job `identity: true`"
                .to_owned()
        }
        (AccessProblem::TlsRequired, Some(_)) => {
            format!("the cluster requires TLS; pass its CA with --ca-file, or run {login}")
        }
        (AccessProblem::TlsRequired, None) => {
            format!("not logged in; run {login}, or pass --ca-file, --principal and --secret-file")
        }
        (AccessProblem::Certificate, _) if lacks_ca => format!(
            "a password or a token is sent only to verified masters; name their CA with --ca-file \
             or CAPROCK_CA_FILE, or run {login}"
        ),
        (AccessProblem::Certificate, _) => {
            format!("not logged in to this cluster; run {login}, or check --context and --ca-file")
        }
        (AccessProblem::Unauthenticated | AccessProblem::Forbidden, None) => {
            format!("not logged in; run {login}, or pass --principal and --secret-file")
        }
        (AccessProblem::Unauthenticated, Some(name)) => format!(
            "authentication as '{name}' failed; check --principal and --secret-file, or run {login}"
        ),
        (AccessProblem::Forbidden, Some(name)) => format!("permission denied for '{name}'"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_keeps_its_reason() {
        let error = ClientError::Status {
            address: "m:1".to_owned(),
            status: 403,
            code: caprock_model::ErrorCode::Forbidden,
            text: "needs 'run_tasks'".to_owned(),
        };
        let message = format!("{:#}", explain(error.into()));
        assert!(message.ends_with("needs 'run_tasks'"), "{message}");
    }

    #[test]
    fn the_current_context_applies_only_to_its_own_masters() {
        let text = "current = 'prod'\n[contexts.prod]\nmasters = ['a:1', 'b:1']\nprincipal = 'ann'";
        let all: Contexts = toml::from_str(text).unwrap();
        let principal = |named: Option<&str>, masters: Option<&str>| {
            let masters = masters.map(|masters| masters.parse::<Masters>().unwrap());
            let chosen = choose(&all, named.map(str::to_owned), masters.as_ref());
            chosen.unwrap().and_then(|(_, it)| it.login.principal)
        };
        assert_eq!(principal(None, None).as_deref(), Some("ann"));
        assert_eq!(principal(None, Some("b:1")).as_deref(), Some("ann"));
        assert_eq!(principal(None, Some("b:1,other:1")), None);
        assert_eq!(principal(Some("prod"), Some("c:1")).as_deref(), Some("ann"));
        assert!(choose(&all, Some("staging".to_owned()), None).is_err());
    }
}
