//! Decides which of the submitter's variables a script gets.

use std::collections::BTreeMap;

use anyhow::ensure;
use caprock_jobs::Spec;

use super::credentials::is_credential;

/// These describe the submitter's shell or machine, or a shell refuses to set them.
const LOCAL: &str = "_ BASHOPTS BASH_VERSINFO CUDA_VISIBLE_DEVICES EUID HOSTNAME IFS \
    NVIDIA_VISIBLE_DEVICES OLDPWD OPTIND PPID PWD ROCR_VISIBLE_DEVICES SHELLOPTS SHLVL UID";
/// Other variables of Caprock hold credentials or describe a task.
const SETTINGS: &str = "CAPROCK_CA_FILE CAPROCK_CONTEXT CAPROCK_MASTERS";
/// The beginnings of names that the new job sets itself.
const OF_NEW_JOB: &str = "SLURM_ARRAY_TASK_ SLURM_CPUS_ SLURM_JOB SLURM_NODE SLURM_NTASKS";
/// The beginnings of names that describe the job in which the submitter runs.
const OF_OUTER_JOB: &str = "HOST_PORT LIBPROCESS_ MESOS_ OMPI_COMM_ PMI PORT_ SLURM SRUN_";

/// The submitter's credentials that `ALL` has selected, and that no item of `--export` names. They
/// stay out of the job until it is known to run in the submitter's own account.
#[derive(Default)]
pub struct Credentials(BTreeMap<String, String>);

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl Credentials {
    /// Gives them to a job of the default team that runs as `own_user`. The members of another team
    /// can enter all of its tasks, whatever their users are. Returns a warning if it omits any.
    pub fn give_if_private(
        self,
        spec: &mut Spec,
        team: Option<&str>,
        own_user: &str,
    ) -> Option<String> {
        let example = self.0.keys().next()?;
        if team.is_none() && spec.user == own_user {
            spec.slurm
                .get_or_insert_default()
                .environment
                .extend(self.0);
            return None;
        }
        let readers = match team {
            Some(team) => format!("the members of team '{team}'"),
            None => format!("other processes of user '{}'", spec.user),
        };
        let names = Vec::from_iter(self.0.keys().map(String::as_str)).join(", ");
        Some(format!(
            "the script does not get these variables, because they look like credentials and \
             {readers} could read them: {names}. To pass one anyway, name it, as in \
             --export=ALL,{example}"
        ))
    }
}

/// The value of `--export`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export(Vec<Item>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Item {
    All,
    Name(String),
    Pair(String, String),
}

impl Export {
    pub fn all() -> Self {
        Self(vec![Item::All])
    }

    pub fn none() -> Self {
        Self(Vec::new())
    }

    /// Parses `NONE`, or a list of `ALL`, `NAME` and `NAME=VALUE`. Quotes protect commas.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut quote = None;
        let parts = text.split(|letter| {
            match (quote, letter) {
                (None, '"' | '\'') => quote = Some(letter),
                (Some(open), _) if open == letter => quote = None,
                _ => {}
            }
            letter == ',' && quote.is_none()
        });
        let mut items = Vec::new();
        for part in parts.filter(|it| !it.is_empty()) {
            let unquoted = |quote| part.strip_prefix(quote)?.strip_suffix(quote);
            let part = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(part);
            ensure!(!part.starts_with('='), "a variable has no name");
            items.extend(match (part.split_once('='), &*part.to_uppercase()) {
                (Some((name, value)), _) => Some(Item::Pair(name.to_owned(), value.to_owned())),
                (None, "ALL") => Some(Item::All),
                (None, "NONE" | "NIL") => None,
                (None, _) => Some(Item::Name(part.to_owned())),
            });
        }
        Ok(Self(items))
    }

    /// Gives a job its variables. Later items win, and the job's own variables win over all. Values
    /// that are written in the script are as visible as its text, if `is_in_script`.
    pub fn apply(
        &self,
        own: &BTreeMap<String, String>,
        is_in_script: bool,
        spec: &mut Spec,
    ) -> Credentials {
        let is_in_task = own.contains_key("MESOS_SANDBOX") || own.contains_key("SLURM_JOB_ID");
        let has_ports = is_in_task || spec.port_count() > 0;
        let mut chosen: BTreeMap<&String, (&String, bool)> = BTreeMap::new();
        for item in &self.0 {
            match item {
                Item::All => {
                    let copied = own
                        .iter()
                        .filter(|it| is_copied(it.0, it.1, is_in_task, has_ports));
                    chosen.extend(copied.map(|(name, value)| (name, (value, false))));
                }
                Item::Name(name) => chosen.extend(own.get(name).map(|it| (name, (it, false)))),
                Item::Pair(name, value) => drop(chosen.insert(name, (value, is_in_script))),
            }
        }
        chosen.retain(|name, _| !spec.env.contains_key(*name) && !spec.secrets.contains_key(*name));
        let mut credentials = Credentials::default();
        for (name, (value, is_public)) in chosen {
            // A pair before `ALL` loses to the shell's value, and is no request for that value.
            let names = |it: &Item| match it {
                Item::All => false,
                Item::Name(other) => other == name,
                Item::Pair(other, written) => other == name && (written == value || name == "HOME"),
            };
            let is_named = self.0.iter().any(names);
            // In the private environment, `HOME` would apply only to the submitter's account.
            if is_public || (name == "HOME" && is_named) {
                spec.env.insert(name.clone(), value.clone().into());
            } else if !is_named && is_credential(name, value) {
                credentials.0.insert(name.clone(), value.clone());
            } else {
                let environment = &mut spec.slurm.get_or_insert_default().environment;
                environment.insert(name.clone(), value.clone());
            }
        }
        credentials
    }
}

/// Returns whether `ALL` includes a variable.
fn is_copied(name: &str, value: &str, is_in_task: bool, has_ports: bool) -> bool {
    let is_among = |list: &str| list.split(' ').any(|it| it == name);
    let begins = |list: &str| list.split(' ').any(|it| name.starts_with(it));
    let is_port = name.strip_prefix("PORT");
    let is_port = is_port.is_some_and(|it| it.parse::<u32>().is_ok());
    let of_task = begins(OF_NEW_JOB) || (is_in_task && begins(OF_OUTER_JOB));
    match name.starts_with("CAPROCK_") {
        // An address may contain a password.
        true => is_among(SETTINGS) && !value.contains('@'),
        false => !(is_among(LOCAL) || (is_port && has_ports) || of_task),
    }
}
