//! Gives a job's name or ID the same meaning in `caprock task` as in `caprock job`.

use anyhow::bail;
use caprock_client::{ClientError, Operator};
use caprock_jobs::JobId;
use caprock_jobs::view::{Detail, RunState, Task};
use caprock_model::job_task::JobTaskId;
use caprock_model::task::is_terminal;
use caprock_model::{job_runner, team};

use super::{path_of, plain, read};
use crate::cmd::lookup::{Named, NoMatch, Owners, State};
use crate::teams::Selection;

/// The length from which a number that begins the ID of a framework's task means that task.
const UUID_PREFIX_MIN: usize = 4;

/// Returns the ID of the task that a job's name or ID stands for. Only the leader knows whose job
/// a name means. Any other word is returned as it is.
pub async fn resolve(
    operator: &Operator,
    (cluster, selection): (&State, &Selection),
    word: &str,
    framework: Option<&str>,
) -> anyhow::Result<String> {
    let is_runner = |it: &str| it == job_runner::NAME || job_runner::is_reserved_id(it);
    let (name, _) = team::split(word);
    let (job, sidecar) = name
        .split_once('.')
        .map_or((name, None), |(a, b)| (a, Some(b)));
    let is_id_prefix = |rest: &str| rest.is_empty() || rest.contains('.') || is_number(rest);
    if job.is_empty() || sidecar.is_some_and(is_id_prefix) || !framework.is_none_or(is_runner) {
        return Ok(word.to_owned());
    }
    let qualified = team::resolve(word, selection.team());
    let (owners, team) = (Owners::new(&cluster.frameworks), team::split(&qualified).1);
    let (of_jobs, others): (Vec<_>, Vec<_>) =
        (cluster.tasks.iter()).partition(|it| job_runner::is_reserved_id(&it.framework_id.value));
    let job_has_name = (of_jobs.iter()).any(|it| it.name() == name && owners.team_of(it) == team);
    // A short number is the ID of a job, although it begins many UUIDs.
    let may_be_prefix = !is_number(name) || name.len() >= UUID_PREFIX_MIN;
    let means_other = others.iter().any(|it| {
        let is_named = it.name() == name || it.name() == word;
        let is_rival = is_named && owners.team_of(it) == team && !is_terminal(it.state());
        let has_prefix = may_be_prefix && it.id().starts_with(name);
        it.id() == name || is_rival || (!job_has_name && (is_named || has_prefix))
    });
    if means_other && framework.is_none() {
        return Ok(word.to_owned());
    }
    let suffix = &word[name.len()..];
    let path = selection.add_to(&path_of(&format!("{job}{suffix}")));
    let detail: Detail = match Box::pin(operator.get_path(&path)).await {
        // The word may still be the prefix of a task's ID.
        Err(ClientError::Status {
            status: 400..500, ..
        }) if !job_has_name => return Ok(word.to_owned()),
        answer => read(&answer.map_err(plain)?)?,
    };
    // Among the instances of a service, each command prefers those that it can act on.
    if detail.summary.is_service() && detail.summary.tasks.running > 0 && !is_number(job) {
        return Ok(word.to_owned());
    }
    let main = only_task(&detail, word)?;
    let id = sidecar.map_or_else(|| main.to_owned(), |it| JobTaskId::of_sidecar(main, it));
    // The team matters only for a search among the tasks that the masters remember.
    let is_remembered = of_jobs.iter().any(|it| it.id() == id);
    Ok(if is_remembered { id + suffix } else { id })
}

fn is_number(text: &str) -> bool {
    text.parse::<JobId>().is_ok()
}

/// Returns the only live task of a job, or else the last attempt of its only run.
fn only_task<'a>(detail: &'a Detail, word: &str) -> anyhow::Result<&'a str> {
    let is_live = |run: &&Task| {
        use RunState::{Running, Starting, Stopping, Unreachable};
        matches!(run.state, Starting | Running | Stopping | Unreachable)
    };
    let mut runs = Vec::from_iter(detail.runs.iter().filter(is_live));
    if runs.is_empty() {
        runs.extend(&detail.runs);
    }
    let ids = Vec::from_iter(runs.iter().filter_map(|run| run.id.as_deref()));
    let job = detail.summary.id;
    match ids[..] {
        [id] => Ok(id),
        [] => bail!("job {job} has no task: see 'caprock job status {job}'"),
        _ => bail!(NoMatch::Ambiguous {
            word: word.to_owned(),
            matches: ids.into_iter().map(str::to_owned).collect(),
        }),
    }
}
