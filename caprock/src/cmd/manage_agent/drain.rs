//! `caprock agent drain`, and what a drain is waiting for.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use caprock_client::Operator;
use caprock_jobs::view::drains::{Drain, Drains, Reason};
use caprock_proto::google::protobuf;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::{DrainInfo, DrainState};
use serde_json::json;

use super::{reachable, tasks_on};
use crate::cli::operate::DrainFlags;
use crate::cmd::interaction::{confirm_effects, report};
use crate::cmd::lookup::{self, AgentState, Intent, Named, State};
use crate::cmd::outage::{OUTAGE_MAX, Outage};
use crate::output::{self, Fact, Format};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The exit status when `--deadline` passes, the same as that of timeout(1).
const TIMED_OUT: u8 = 124;

/// How an agent is drained. The leader itself keeps the deadline of `--force-after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Terms {
    max_grace_period: Option<Duration>,
    mark_gone: bool,
}

impl Terms {
    /// Combines a command with the drain in progress, which keeps what the command omits.
    fn of(drain: Option<&DrainInfo>, grace: Option<Duration>, mark_gone: Option<bool>) -> Self {
        let in_progress = drain.filter(|it| it.state() == DrainState::Draining);
        let config = in_progress.map(|it| it.config).unwrap_or_default();
        let earlier = config.max_grace_period.map(|it| {
            // Repeating a drain with a period of zero would force it.
            Duration::from_nanos(it.nanoseconds.unsigned_abs()).max(Duration::from_millis(1))
        });
        Self {
            max_grace_period: grace.or(earlier),
            mark_gone: mark_gone.unwrap_or(config.mark_gone()),
        }
    }
}

pub(super) async fn run(flags: &DrainFlags) -> anyhow::Result<ExitCode> {
    let (query, word) = (&flags.agent.query, &flags.agent.agent);
    let operator = lookup::operator(&query.target);
    // An older leader would ignore the field.
    if flags.force_after.is_some() {
        crate::older_master::refuse(&query.target.masters).await?;
    }
    let cluster = State::fetch(&operator).await?;
    let agent = reachable(Intent::Change, &operator, word, &cluster.agents).await?;
    let mark_gone = (flags.mark_gone || flags.no_mark_gone).then_some(flags.mark_gone);
    let terms = Terms::of(agent.drain_info.as_ref(), flags.max_grace_period, mark_gone);
    let tasks = tasks_on(&cluster, agent).count();
    confirm(&operator, agent, tasks, flags, terms).await?;
    let to_proto = |it: Duration| protobuf::Duration {
        seconds: i64::try_from(it.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(it.subsec_nanos()).unwrap_or_default(),
    };
    let call = Call {
        r#type: Some(call::Type::DrainAgent.into()),
        drain_agent: Some(call::DrainAgent {
            agent_id: agent.id().into(),
            max_grace_period: terms.max_grace_period.map(to_proto),
            mark_gone: Some(terms.mark_gone),
            force_after: flags.force_after.map(to_proto),
        }),
        ..Call::default()
    };
    operator.call(call).await?;

    let mut watch = Watch {
        operator: &operator,
        agent,
        last: None,
        lines: Vec::new(),
    };
    let (id, name) = (agent.id(), agent.name());
    if !flags.wait {
        watch.update().await;
    } else if let Some(result) = watch.until_drained(flags, terms).await? {
        return report(query.output, id, name, result);
    }
    match query.output {
        Format::Table => {
            // The exit status depends on --wait.
            let _ = report(Format::Table, id, name, "draining")?;
        }
        Format::Json => {
            let drain = watch.last;
            let report = json!({"id": id, "name": name, "result": "draining", "drain": drain});
            output::print_one(&report)?;
        }
    }
    Ok(ExitCode::from(if flags.wait { TIMED_OUT } else { 0 }))
}

async fn confirm(
    operator: &Operator,
    agent: &AgentState,
    tasks: usize,
    flags: &DrainFlags,
    terms: Terms,
) -> anyhow::Result<()> {
    let mut action = format!("drain {} of its {tasks} task(s)", agent.name());
    if flags.force_after.is_some() {
        action += ", even if batch tasks lose their progress or services have too few instances";
    }
    let (kind, action) = match terms.mark_gone {
        true => ("drain_and_remove", action + ", then remove it permanently"),
        false => ("drain", action),
    };
    let yes = flags.confirmation.yes;
    confirm_effects(yes, &action, operator, &[(kind, agent.id())]).await
}

async fn fetch(operator: &Operator) -> anyhow::Result<Drains> {
    Ok(serde_json::from_slice(
        &operator.get_path("/drains").await?,
    )?)
}

/// Returns the agent's drain, if it is in progress. The drain does not depend on this request, so
/// a failure is only a warning.
pub(super) async fn progress(operator: &Operator, agent: &AgentState) -> Option<Drain> {
    let all = fetch(operator).await.inspect_err(|error| {
        let error = error.to_string();
        let error = output::visible(&error);
        eprintln!("warning: cannot find out what the drain is waiting for: {error}");
    });
    all.ok()?
        .drains
        .into_iter()
        .find(|it| it.agent_id == agent.id())
}

/// Describes a drain for `caprock agent status`.
pub(super) fn facts(drain: &Drain) -> Vec<Fact> {
    let waits = drain.waiting_for.iter();
    let waits = waits.map(|it| Fact::new("drain waits", &it.message));
    let limit = limit(drain).map(|it| Fact::new("drain deadline", &it));
    waits.chain(limit).collect()
}

/// Says how long a drain waits, unless it needs nothing but the exits of tasks.
fn limit(drain: &Drain) -> Option<String> {
    let mut reasons = drain.waiting_for.iter().map(|it| it.reason);
    if reasons.all(|it| matches!(it, Reason::Stopping | Reason::OtherTasks)) {
        return None;
    }
    Some(match drain.force_at_ms {
        Some(at) => format!("{}; the remaining tasks are then stopped", output::utc(at)),
        None => format!(
            "none; set one with --force-after, or cancel the drain with 'caprock agent reactivate \
             {}'",
            drain.hostname
        ),
    })
}

/// Follows a drain, and prints each new reason for which it waits.
struct Watch<'a> {
    operator: &'a Operator,
    agent: &'a AgentState,
    last: Option<Drain>,
    /// The lines that describe `last`. They have been printed.
    lines: Vec<String>,
}

impl Watch<'_> {
    async fn update(&mut self) {
        self.last = progress(self.operator, self.agent).await;
        let waits = self.last.iter().flat_map(|it| &it.waiting_for);
        let limit = self.last.as_ref().and_then(limit);
        let lines = waits.map(|it| it.message.clone());
        let lines: Vec<_> = (lines.chain(limit.map(|it| format!("deadline: {it}")))).collect();
        for line in lines.iter().filter(|it| !self.lines.contains(it)) {
            self.print(line);
        }
        self.lines = lines;
    }

    fn print(&self, line: &str) {
        let line = format!("draining {}: {line}", self.agent.name());
        eprintln!("{}", output::visible(&line));
    }

    /// Returns the agent's final state, or `None` if `--deadline` passes.
    async fn until_drained(
        &mut self,
        flags: &DrainFlags,
        terms: Terms,
    ) -> anyhow::Result<Option<&'static str>> {
        let (started, agent) = (Instant::now(), self.agent);
        let name = output::visible(agent.name());
        let (mut reported, mut outage) = (None, Outage::default());
        let is_late = || {
            flags
                .deadline
                .is_some_and(|limit| started.elapsed() >= limit)
        };
        loop {
            let cluster = match State::fetch(self.operator).await {
                Ok(cluster) => cluster,
                Err(error) => {
                    let limit = flags.deadline.is_none().then_some(OUTAGE_MAX);
                    outage.tolerate(error.into(), limit).await?;
                    if is_late() {
                        return Ok(None);
                    }
                    continue;
                }
            };
            outage.end();
            let remaining = tasks_on(&cluster, agent).count();
            let now = cluster.agents.iter().find(|now| now.id() == agent.id());
            match now.map(|now| now.drain_info.as_ref()) {
                None if terms.mark_gone && remaining == 0 => return Ok(Some("gone")),
                None => bail!("agent {name} became unreachable or was removed during the drain"),
                Some(None) => bail!("the drain of agent {name} was cancelled"),
                Some(Some(drain)) if drain.state() == DrainState::Drained && !terms.mark_gone => {
                    return Ok(Some("drained"));
                }
                Some(Some(_)) => {}
            }
            if reported.replace(remaining) != Some(remaining) {
                self.print(&format!("{remaining} task(s) remaining"));
            }
            self.update().await;
            if is_late() {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::{DrainConfig, DurationInfo};

    use super::*;

    #[test]
    fn repeated_drain_keeps_what_it_omits_and_is_not_forced_by_that() {
        let mut drain = DrainInfo {
            config: DrainConfig {
                max_grace_period: Some(DurationInfo { nanoseconds: 0 }),
                mark_gone: Some(true),
            },
            ..DrainInfo::default()
        };
        drain.set_state(DrainState::Draining);
        let kept = Terms::of(Some(&drain), None, None);
        assert!(kept.mark_gone && kept.max_grace_period == Some(Duration::from_millis(1)));
        let changed = Terms::of(Some(&drain), Some(Duration::ZERO), Some(false));
        assert!(!changed.mark_gone && changed.max_grace_period == Some(Duration::ZERO));
        drain.set_state(DrainState::Drained);
        assert_eq!(
            Terms::of(Some(&drain), None, None),
            Terms::of(None, None, None)
        );
    }
}
