//! `caprock context`: named clusters.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use serde::Serialize;

use super::interaction::confirm;
use crate::cli::{ContextCommand, ContextFlags, SetContextFlags};
use crate::contexts::{self, Context, Contexts, Login};
use crate::output::{self, Format, Row};

#[derive(Serialize)]
struct ContextRow {
    name: String,
    current: bool,
    #[serde(flatten)]
    context: Context,
}

impl Row for ContextRow {
    const TITLES: &'static [&'static str] = &["CURRENT", "NAME", "MASTERS", "LOGIN"];
    const TEAM_COLUMN: usize = 4;
    const NO_TEAM: &'static str = "-";

    fn team(&self) -> Option<&str> {
        self.context.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        let login = &self.context.login;
        let identity = login.identity.as_ref().filter(|path| path.exists());
        let login = match (&login.principal, login.client_cert.as_ref().or(identity)) {
            (Some(principal), _) => format!("password of {principal}"),
            // `caprock login` stores a certificate or the tokens of a provider there.
            (None, Some(path)) => format!("credentials in {}", path.display()),
            (None, None) => "-".to_owned(),
        };
        let current = if self.current { "*" } else { "" };
        let masters = self.context.masters.join(",");
        vec![current.to_owned(), self.name.clone(), masters, login]
    }
}

pub fn run(flags: &ContextFlags) -> anyhow::Result<ExitCode> {
    let (name, result) = match &flags.command {
        ContextCommand::Set(flags) => {
            set(flags)?;
            (Some(&flags.name), "saved")
        }
        ContextCommand::Use { name, .. } => {
            Contexts::update(|all| {
                name.as_deref().map(|name| all.get(name)).transpose()?;
                all.current.clone_from(name);
                Ok(())
            })?;
            report_current(name.as_deref());
            (name.as_ref(), "selected")
        }
        ContextCommand::List => return list(flags.output).map(|()| ExitCode::SUCCESS),
        ContextCommand::Remove { name, yes } => {
            Contexts::load()?.get(name)?;
            confirm(*yes, &format!("delete context {name} and its certificate"))?;
            Contexts::update(|all| {
                all.contexts.remove(name);
                all.current.take_if(|current| current == name);
                Ok(())
            })?;
            contexts::remove_identity(name)?;
            eprintln!("context {name} deleted");
            (Some(name), "deleted")
        }
    };
    if flags.output == Format::Json {
        output::print_one(&serde_json::json!({"name": name, "result": result}))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn set(flags: &SetContextFlags) -> anyhow::Result<()> {
    // Store absolute paths, because later commands run in other directories.
    let absolute = |path: &Option<PathBuf>| path.as_ref().map(std::path::absolute).transpose();
    let login = Login {
        identity: absolute(&flags.identity)?,
        principal: flags.principal.clone(),
        secret_file: absolute(&flags.secret_file)?,
        ca_file: absolute(&flags.ca_file)?,
        client_cert: absolute(&flags.client_cert)?,
        client_key: absolute(&flags.client_key)?,
    };
    let name = &flags.name;
    let is_first = Contexts::update(|all| {
        let is_first = all.contexts.is_empty();
        let context = all.contexts.entry(name.clone()).or_default();
        if let Some(masters) = &flags.masters {
            context.masters = masters.addresses().to_vec();
        }
        ensure!(!context.masters.is_empty(), "a new context needs --masters");
        let kept = context.team.take().filter(|_| !flags.no_team);
        context.team = flags.team.clone().or(kept);
        context.login = login.or(context.login.clone());
        if is_first {
            all.current = Some(name.clone());
        }
        Ok(is_first)
    })?;
    eprintln!("context {name} saved");
    if is_first {
        report_current(Some(name));
    }
    Ok(())
}

fn report_current(name: Option<&str>) {
    eprintln!("current context: {}", name.unwrap_or("none"));
    if std::env::var_os("CAPROCK_MASTERS").is_some_and(|value| !value.is_empty()) {
        eprintln!("warning: CAPROCK_MASTERS is set and overrides the current context");
    }
}

fn list(format: Format) -> anyhow::Result<()> {
    let Contexts { current, contexts } = Contexts::load()?;
    let row = |(name, mut context): (String, Context)| {
        let identity = context.login.identity.take();
        context.login.identity = identity.or_else(|| contexts::default_identity(&name));
        ContextRow {
            current: current.as_ref() == Some(&name),
            name,
            context,
        }
    };
    let rows: Vec<ContextRow> = contexts.into_iter().map(row).collect();
    output::print(format, &rows, "contexts")
}
