//! Finds agents, frameworks and tasks by id, by name or by a unique prefix of the id. Agents are
//! also found by their address, and by their host name without its domain. Frameworks and tasks are
//! found in the selected team, or in another one as `NAME@TEAM`.

mod prefix;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use caprock_client::http::Http;
use caprock_client::{Agent, ClientError, Operator};
use caprock_model::task::is_terminal;
use caprock_model::team;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::master::response::{get_agents, get_frameworks};
use caprock_proto::mesos::v1::{ContainerId, FrameworkInfo, Task};

use crate::cli::Target;
use crate::teams::Selection;

/// How many candidates an error lists.
const LISTED: usize = 5;

pub type AgentState = get_agents::Agent;
pub type FrameworkState = get_frameworks::Framework;

/// What a command does with the object that it looks up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// Any unique prefix of the ID selects the object.
    Read,
    /// A prefix does not select the object if it could be the name or the ID of another one.
    Change,
}

/// The reason why an argument does not identify exactly one object.
#[derive(Debug)]
pub enum NoMatch {
    Unknown {
        kind: &'static str,
        word: String,
    },
    Ambiguous {
        word: String,
        matches: Vec<String>,
    },
    /// The word is only similar to this object, which the command must not change.
    Similar {
        kind: &'static str,
        word: String,
        similar: String,
    },
    InOtherTeam {
        kind: &'static str,
        word: String,
        selected: String,
        other: String,
    },
}

impl std::fmt::Display for NoMatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown { kind, word } => {
                let list = kind.rsplit(' ').next().unwrap_or_default();
                write!(f, "there is no {kind} '{word}': see 'caprock {list} list'")
            }
            Self::Ambiguous { word, matches } => {
                let listed = matches[..matches.len().min(LISTED)].join(", ");
                let count = matches.len();
                write!(f, "'{word}' has {count} matches; name one by id: {listed}")
            }
            Self::Similar {
                kind,
                word,
                similar,
            } => write!(
                f,
                "there is no {kind} '{word}'. If you mean {similar}, write its full name or ID"
            ),
            Self::InOtherTeam {
                kind,
                word,
                selected,
                other,
            } => write!(
                f,
                "there is no {kind} '{word}' in the team '{selected}', but there is one in the \
                 team '{other}': write '{word}@{other}'"
            ),
        }
    }
}

impl std::error::Error for NoMatch {}

/// An object that users can name on the command line.
pub trait Named {
    fn id(&self) -> &str;
    fn name(&self) -> &str;

    /// Returns whether a word is another name of the object.
    fn has_alias(&self, _word: &str) -> bool {
        false
    }

    /// Returns a description that distinguishes it from objects with the same name.
    fn describe(&self) -> String {
        format!("{} ({})", self.id(), self.name())
    }
}

impl Named for AgentState {
    fn id(&self) -> &str {
        self.agent_info.id.as_ref().map_or("", |id| &id.value)
    }

    fn name(&self) -> &str {
        &self.agent_info.hostname
    }

    fn has_alias(&self, word: &str) -> bool {
        is_same_host(self.name(), word)
            || address_of(self) == Some(word)
            || ip_of(self) == Some(word)
    }
}

/// Returns whether a word is this host name in any case, or is its first label.
pub fn is_same_host(hostname: &str, word: &str) -> bool {
    let is_name = hostname.parse::<std::net::IpAddr>().is_err();
    let short = hostname.split('.').next().filter(|_| is_name);
    let mut names = short.into_iter().chain([hostname]);
    names.any(|name| name.eq_ignore_ascii_case(word))
}

impl Named for FrameworkState {
    fn id(&self) -> &str {
        self.framework_info.id.as_ref().map_or("", |id| &id.value)
    }

    fn name(&self) -> &str {
        &self.framework_info.name
    }
}

impl Named for Task {
    fn id(&self) -> &str {
        &self.task_id.value
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn describe(&self) -> String {
        format!("{} --framework {}", self.id(), self.framework_id.value)
    }
}

/// Returns the objects that match `word`: by exact ID if there are any, otherwise by name, by
/// alias, and last by ID prefix.
fn matching<'a, T: Named>(word: &str, all: impl Iterator<Item = &'a T>) -> Vec<&'a T> {
    let rank = |item: &T| {
        let ways = [
            item.id() == word,
            item.name() == word,
            item.has_alias(word),
            item.id().starts_with(word),
        ];
        ways.iter().position(|matches| *matches && !word.is_empty())
    };
    let ranked: Vec<_> = all.filter_map(|item| Some((rank(item)?, item))).collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min();
    let best = ranked.into_iter().filter(|(rank, _)| Some(*rank) == best);
    best.map(|(_, item)| item).collect()
}

/// Returns whether `word`, which matches the object, is certain enough for the intent.
fn is_meant(intent: Intent, word: &str, item: &impl Named) -> bool {
    intent == Intent::Read
        || word == item.id()
        || word == item.name()
        || item.has_alias(word)
        || prefix::is_deliberate(word, item.id(), item.name())
}

fn only<'a, T: Named>(
    intent: Intent,
    kind: &'static str,
    word: &str,
    found: &[&'a T],
) -> Result<&'a T, NoMatch> {
    let word = word.to_owned();
    match found {
        [one] if is_meant(Intent::Change, &word, *one) => Ok(one),
        [one] if intent == Intent::Read => {
            let note = format!("there is no {kind} '{word}'; using {}", one.id());
            eprintln!("note: {}", crate::output::visible(&note));
            Ok(one)
        }
        [one] => Err(NoMatch::Similar {
            kind,
            word,
            similar: format!("{} ({})", one.id(), one.name()),
        }),
        [] => Err(NoMatch::Unknown { kind, word }),
        several => Err(NoMatch::Ambiguous {
            word,
            matches: several.iter().map(|item| item.describe()).collect(),
        }),
    }
}

/// Returns the single object that `word` identifies.
pub fn find<'a, T: Named>(
    intent: Intent,
    kind: &'static str,
    word: &str,
    all: &'a [T],
) -> Result<&'a T, NoMatch> {
    only(intent, kind, word, &matching(word, all.iter()))
}

/// Splits `NAME@TEAM`. Names of frameworks and their tasks may contain `@`, so the suffix counts
/// only if it is the team of one of the objects.
fn split<'w, T>(word: &'w str, all: &[(T, Option<&str>)]) -> (&'w str, Option<Option<&'w str>>) {
    let (name, named) = team::split(word);
    match name != word && (named.is_none() || all.iter().any(|(_, team)| *team == named)) {
        true => (name, Some(named)),
        false => (word, None),
    }
}

/// Returns the objects that match `word` in the named team, or else in the selected one. A whole ID
/// also finds an object of another team, unless the user has chosen a team.
fn matching_in<'a, T: Named>(
    selection: &Selection,
    kind: &'static str,
    (word, named): (&str, Option<Option<&str>>),
    all: &[(&'a T, Option<&str>)],
) -> Result<Vec<&'a T>, NoMatch> {
    let selected = named.unwrap_or(selection.team());
    let own = all.iter().filter(|(_, team)| *team == selected);
    let mut found = matching(word, own.map(|(item, _)| *item));
    if found.is_empty() && named.is_none() {
        let listed = all.iter().filter(|(_, team)| selection.lists(*team));
        found.extend(listed.map(|(item, _)| *item).filter(|it| it.id() == word));
    }
    if !found.is_empty() {
        return Ok(found);
    }
    let name = |team: Option<&str>| team.unwrap_or(team::DEFAULT).to_owned();
    let matches = |item: &T| !matching(word, std::iter::once(item)).is_empty();
    match all.iter().find(|(item, _)| matches(item)) {
        Some((_, other)) => Err(NoMatch::InOtherTeam {
            kind,
            word: word.to_owned(),
            selected: name(selected),
            other: name(*other),
        }),
        None => Ok(found),
    }
}

/// Returns the single framework that `word` identifies.
pub fn framework<'a>(
    intent: Intent,
    selection: &Selection,
    word: &str,
    all: &'a [FrameworkState],
) -> Result<&'a FrameworkState, NoMatch> {
    let with_team = |it: &'a FrameworkState| (it, team::of_framework(&it.framework_info));
    let all: Vec<_> = all.iter().map(with_team).collect();
    let (name, named) = split(word, &all);
    let found = matching_in(selection, "framework", (name, named), &all)?;
    only(
        intent,
        "framework",
        if found.is_empty() { word } else { name },
        &found,
    )
}

/// Finds the teams of tasks, which depend on their frameworks.
pub struct Owners<'a>(BTreeMap<&'a str, &'a FrameworkInfo>);

impl<'a> Owners<'a> {
    pub fn new(frameworks: &'a [FrameworkState]) -> Self {
        let infos = frameworks.iter().map(|it| (it.id(), &it.framework_info));
        Self(infos.collect())
    }

    pub fn team_of(&self, task: &'a Task) -> Option<&'a str> {
        let framework = self.0.get(task.framework_id.value.as_str())?;
        team::of_task(framework, task.labels.as_ref())
    }
}

/// Creates a client of the operator API.
pub fn operator(target: &Target) -> Operator {
    Operator::new(target.masters.clone(), target.timeout)
}

/// Returns all reachable agents.
pub async fn agents(operator: &Operator) -> Result<Vec<AgentState>, ClientError> {
    let response = operator.get(call::Type::GetAgents).await?;
    Ok(response.get_agents.unwrap_or_default().agents)
}

/// Returns the `host:port` of an agent.
pub fn address_of(agent: &AgentState) -> Option<&str> {
    Some(agent.pid.as_deref()?.split_once('@')?.1)
}

/// Returns the address of an agent without its port.
pub fn ip_of(agent: &AgentState) -> Option<&str> {
    let (host, _) = address_of(agent)?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']))
}

/// Returns the container of a task, once the agent has reported it.
pub fn container_of(task: &Task) -> Option<&ContainerId> {
    let mut statuses = task.statuses.iter().rev();
    statuses.find_map(|status| status.container_status.as_ref()?.container_id.as_ref())
}

/// The agents, frameworks and tasks of a cluster at one moment.
#[derive(Debug)]
pub struct State {
    pub agents: Vec<AgentState>,
    /// All frameworks, including completed ones.
    pub frameworks: Vec<FrameworkState>,
    /// All tasks, including unreachable and terminal ones.
    pub tasks: Vec<Task>,
}

impl State {
    pub async fn fetch(operator: &Operator) -> Result<Self, ClientError> {
        let response = operator.get(call::Type::GetState).await?;
        let state = response.get_state.unwrap_or_default();
        let found = state.get_frameworks.unwrap_or_default();
        let mut frameworks = found.frameworks;
        frameworks.extend(found.completed_frameworks);
        let found = state.get_tasks.unwrap_or_default();
        let mut tasks = found.tasks;
        tasks.extend(found.unreachable_tasks);
        tasks.extend(found.completed_tasks);
        Ok(Self {
            agents: state.get_agents.unwrap_or_default().agents,
            frameworks,
            tasks,
        })
    }

    /// Returns the tasks that are not terminal.
    pub fn live_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| !is_terminal(task.state()))
    }

    /// Returns the task that `word` identifies. If several match, a live task is preferred over
    /// terminal ones.
    pub fn task(
        &self,
        intent: Intent,
        selection: &Selection,
        kind: &'static str,
        word: &str,
        framework: Option<&str>,
        is_eligible: impl Fn(&Task) -> bool,
    ) -> Result<&Task, NoMatch> {
        let frameworks = framework.map(|word| {
            let mut found = matching(word, self.frameworks.iter());
            found.retain(|it| is_meant(intent, word, *it));
            found
        });
        let is_of_framework = |task: &Task| {
            let is_its = |framework: &&FrameworkState| framework.id() == task.framework_id.value;
            frameworks.as_ref().is_none_or(|all| all.iter().any(is_its))
        };
        let tasks = self.tasks.iter();
        let tasks = tasks.filter(|task| is_eligible(task) && is_of_framework(task));
        let owners = Owners::new(&self.frameworks);
        let mut tasks: Vec<_> = tasks.map(|task| (task, owners.team_of(task))).collect();
        let (name, named) = split(word, &tasks);
        tasks.retain(|(task, _)| !self.names_main_task_of(task, name));
        let mut found = matching_in(selection, kind, (name, named), &tasks)?;
        if found.iter().any(|task| !is_terminal(task.state())) {
            found.retain(|task| !is_terminal(task.state()));
        }
        // A framework may reuse a task ID. The newest task with that ID is last in the list.
        found.reverse();
        let mut seen = std::collections::BTreeSet::new();
        found.retain(|task| seen.insert(task.describe()));
        only(
            intent,
            kind,
            if found.is_empty() { word } else { name },
            &found,
        )
    }

    /// Returns whether a task is a sidecar, and `word` is a prefix of its main task's ID. That ID
    /// is also the executor's, and the beginning of the sidecar's.
    fn names_main_task_of(&self, task: &Task, word: &str) -> bool {
        let Some(main) = task.executor_id.as_ref().map(|id| id.value.as_str()) else {
            return false;
        };
        let is_main = |it: &Task| it.id() == main && it.framework_id == task.framework_id;
        main.starts_with(word)
            && task.name() != word
            && task
                .id()
                .strip_prefix(main)
                .is_some_and(|rest| rest.starts_with('.'))
            && self.tasks.iter().any(is_main)
    }

    /// Returns the host name of an agent, or its id if it is not reachable.
    pub fn hostname<'a>(&'a self, id: &'a str) -> &'a str {
        let agent = self.agents.iter().find(|agent| agent.id() == id);
        agent.map_or(id, Named::name)
    }

    /// Returns the name of a framework, or its id if it is unknown.
    pub fn framework_name<'a>(&'a self, id: &'a str) -> &'a str {
        let framework = self.frameworks.iter().find(|it| it.id() == id);
        framework.map_or(id, Named::name)
    }

    /// Creates a client of a task's agent.
    pub fn agent_of(&self, task: &Task, target: &Target) -> Agent {
        let id = &task.agent_id.value;
        let agent = self.agents.iter().find(|agent| agent.id() == id);
        let direct = agent.and_then(address_of);
        Agent::new(Http::default(), target.masters.clone(), id, direct)
    }
}
