//! A drill from its checks before the start to its report.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use caprock_findings::drill::schedule::Fault;
use caprock_findings::drill::{About, Report, outlook};
use caprock_model::DurationMs;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::sync::Notify;

use crate::audit::{Audit, compare_members};
use crate::context::{Context, Settings, progress};
use crate::probes::custom::Custom;
use crate::probes::framework::Framework;
use crate::probes::jobs::Jobs;
use crate::quorum::{self, Quorum};
use crate::rounds::{Halt, Rounds};
use crate::{Child, Faults, agents, probes, timeouts};

const UNFIT: &str = "a drill needs to reach all masters, and all must be healthy \
                     (see 'caprock quorum status')";

/// A drill that has not changed anything yet.
#[derive(Debug)]
pub struct Drill<'a> {
    /// What it will do. The report repeats this text.
    pub plan: String,
    /// The user's commands by their purpose, for the report.
    pub commands: BTreeMap<&'static str, String>,
    settings: Settings,
    faults: Faults<'a>,
    /// Without a number, Ctrl-C is a normal end.
    rounds: Option<usize>,
    jobs: Jobs,
    custom: Option<Custom>,
}

impl<'a> Drill<'a> {
    /// Checks that the cluster tolerates a failure, and that the caller has the rights.
    pub fn prepare(
        settings: Settings,
        faults: Faults<'a>,
        rounds: Option<usize>,
    ) -> LocalBoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let quorum = Quorum::healthy(&settings.masters, settings.timeout)
                .await
                .context(UNFIT)?;
            let voters = quorum.voters.len();
            ensure!(
                voters >= quorum::VOTERS_MIN,
                "the cluster cannot tolerate a failure, which needs 3 voting masters: it has \
                 {voters}; see 'caprock quorum add'"
            );
            if !matches!(faults, Faults::Observed(_)) {
                quorum::check_right_to_transfer(&settings.operator()).await?;
            }
            let (jobs, obstacle) = Jobs::prepare(&settings).await?;
            let custom = settings.probe.as_deref().map(Custom::new).transpose()?;
            let turns = |fault| voters - usize::from(fault == Fault::BreakFollower);
            let rounds = rounds.or(faults.kind().map(turns));
            let mut commands = BTreeMap::new();
            if let Faults::Commands { fail, repair, .. } = &faults {
                commands.extend([("break", fail.clone()), ("repair", repair.clone())]);
            }
            commands.extend(custom.as_ref().map(|it| ("probe", it.describe())));
            let masters = Vec::from_iter(quorum.voters.iter().map(|(id, at)| format!("{id}={at}")));
            let Settings {
                user,
                team,
                max_gap,
                ..
            } = &settings;
            let mut plan = vec![
                format!(
                    "Masters: {}; member {} leads",
                    masters.join(", "),
                    quorum.leader
                ),
                format!("Faults:  {}", faults.describe()),
            ];
            plan.extend(rounds.map(|it| format!("Rounds:  {it}")));
            plan.extend(Box::pin(describe_duration(&settings, &quorum, faults.kind())).await?);
            plan.push(format!(
                "Probes:  a framework and small jobs of user {user} in team {team}"
            ));
            plan.extend(commands.get("probe").map(|it| format!("Custom:  {it}")));
            let gap = DurationMs::from(*max_gap);
            plan.push(if settings.keeps_going {
                format!("Limit:   no loss, and no gap above {gap}; continue after a violation")
            } else {
                format!("Limit:   stop at the first loss, or at a gap above {gap}")
            });
            plan.extend(obstacle.map(|it| format!("Note:    jobs may stay unchecked: {it}")));
            Ok(Self {
                plan: plan.join("\n"),
                commands,
                settings,
                faults,
                rounds,
                jobs,
                custom,
            })
        })
    }

    /// Runs the drill beside a command, if there is one. After the first of the `interrupts` it
    /// repairs the master, cleans up and reports. After the second it returns immediately.
    pub fn run(
        self,
        command: Option<Child>,
        interrupts: &'a Notify,
    ) -> LocalBoxFuture<'a, Result<Report>> {
        Box::pin(async move {
            // The user may have taken a long time to confirm the plan.
            let settings = self.settings.clone();
            let quorum = Quorum::healthy(&settings.masters, settings.timeout)
                .await
                .context(UNFIT)?;
            let causes_faults = !matches!(self.faults, Faults::Observed(_));
            let framework = Framework::new(&settings, causes_faults);
            let cx = Context::new(settings, &quorum, self.faults.watch());
            let aborted = async {
                interrupts.notified().await;
                cx.is_interrupted.set(true);
                progress("repairing and cleaning up; press Ctrl-C again to skip that");
                interrupts.notified().await;
            };
            tokio::select! {
                report = self.conduct(&cx, &quorum, &framework, command).boxed_local() => report,
                () = framework.stay_subscribed(&cx) => unreachable!("it never returns"),
                () = cx.watch.run(&cx).boxed_local() => unreachable!("it never returns"),
                () = aborted => {
                    let member = cx.record.borrow().rounds.last().map(|it| it.member);
                    let master = member.map_or("a master".to_owned(), |it| format!("member {it}"));
                    bail!("{master} may still be broken: see 'caprock quorum status'")
                }
            }
        })
    }

    async fn conduct(
        self,
        cx: &Context,
        quorum: &Quorum,
        framework: &Framework,
        command: Option<Child>,
    ) -> Result<Report> {
        let tests_a_framework = matches!(self.faults, Faults::Signals { .. });
        let about = About {
            plan: self.plan,
            started_at: format!("{:.0}", jiff::Timestamp::now()),
            cluster_id: quorum.cluster_id.clone(),
            masters: quorum.masters.clone(),
            drill_version: env!("CARGO_PKG_VERSION").to_owned(),
            commands: self.commands,
        };
        let mut rounds = Rounds {
            cx,
            framework,
            audit: Audit::begin(cx, framework, &self.jobs).await?,
            faults: self.faults,
            command,
            recoveries: 0,
            master_problem: None,
        };
        let all_rounds = async {
            let ended = Box::pin(rounds.run(quorum, self.rounds)).await;
            // The transfers of the guard belong to no round.
            let (record, end_ms) = (cx.record.borrow().clone(), cx.now_ms());
            if cx.watch.guards {
                Box::pin(agents::stand_guard(cx)).await;
            }
            (ended, record, end_ms)
        };
        let probes = probes::run(cx, framework, &self.jobs, self.custom.as_ref());
        let (ended, record, end_ms) = tokio::select! {
            ended = all_rounds => ended,
            () = probes => unreachable!("the probes never end"),
        };
        let mut errors = Vec::new();
        match ended {
            Err(Halt::Failed(error)) => errors.push(format!("{error:#}")),
            Err(Halt::Interrupted) if self.rounds.is_some() => {
                errors.push("interrupted".to_owned());
            }
            Ok(()) | Err(Halt::Interrupted)
                if tests_a_framework && record.framework_failovers() == 0 =>
            {
                errors.push("no framework stayed subscribed through a failover".to_owned());
            }
            Err(Halt::Violated) if cx.settings.keeps_going => {
                let done = record.rounds.len();
                let planned = self.rounds.filter(|it| done < *it);
                errors.extend(planned.map(|it| format!("it stopped after {done} of {it} rounds")));
            }
            _ => {}
        }
        if record.rounds.is_empty() && !errors.is_empty() && rounds.command.is_none() {
            clean_up(cx, framework, &self.jobs).await;
            bail!("the drill did not start: {}", errors.join("; "));
        }
        let Settings {
            masters, max_gap, ..
        } = &cx.settings;
        let has_caused_faults = !matches!(rounds.faults, Faults::Observed(_));
        if has_caused_faults && let Err(error) = Quorum::healthy(masters, *max_gap).await {
            progress(&format!(
                "warning: the masters are not healthy yet: {error:#}"
            ));
        }
        if let Err(error) = Box::pin(rounds.audit.run(*max_gap)).await {
            errors.push(format!("cannot check the final state: {error:#}"));
        }
        let mut findings = rounds.findings();
        if let Some(command) = rounds.command {
            command.stop().await;
        }
        let voters = cx.voters.borrow().clone();
        findings.push(compare_members(masters, &voters).await);
        clean_up(cx, framework, &self.jobs).await;
        let work = &rounds.audit.work;
        Ok(Report::new(about, &record, work, end_ms, findings, errors))
    }
}

/// Returns the lines of the plan about a lasting fault, with the timeouts that it will trigger.
async fn describe_duration(
    settings: &Settings,
    quorum: &Quorum,
    fault: Option<Fault>,
) -> Result<Vec<String>> {
    let Some(time) = settings.fault_duration else {
        return Ok(Vec::new());
    };
    let mut lines = vec![format!(
        "Length:  each master stays broken for {}",
        DurationMs::from(time)
    )];
    if let Some(fault) = fault {
        let operator = settings.operator();
        let timeouts = timeouts::read(&operator, quorum, fault).await;
        let timeouts = timeouts.context("cannot find the timeouts that the fault will trigger")?;
        let mut expiring = outlook::expiring(timeouts, time.as_millis() as u64);
        if expiring.is_empty() {
            expiring.push("no spare's delay, and no lost_after on a master's machine".to_owned());
        }
        lines.extend(expiring.iter().map(|it| format!("Expires: {it}")));
    }
    Ok(lines)
}

/// Removes the probes. A failure does not change the verdict, because they expire by themselves.
async fn clean_up(cx: &Context, framework: &Framework, jobs: &Jobs) {
    let jobs = jobs
        .cancel_unfinished(cx)
        .await
        .context("cannot cancel the drill's jobs");
    let framework = framework.remove(cx.settings.timeout).await;
    for error in [jobs, framework].into_iter().filter_map(Result::err) {
        progress(&format!("warning: {error:#}"));
    }
}
