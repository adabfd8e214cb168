//! A drill from its checks before the start to its report.

use anyhow::{Context as _, Result, bail, ensure};
use caprock_verdict::drill::Report;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::sync::Notify;

use crate::audit::{Audit, compare_members};
use crate::context::{Context, Settings, progress};
use crate::probes::framework::Framework;
use crate::probes::jobs::Jobs;
use crate::quorum::{self, Quorum};
use crate::rounds::{Halt, Rounds};
use crate::{Child, Faults, probes};

const UNFIT: &str = "a drill needs to reach all masters, and all must be healthy \
                     (see 'caprock quorum status')";

/// A drill that has not changed anything yet.
#[derive(Debug)]
pub struct Drill<'a> {
    /// What it will do. The report repeats this text.
    pub plan: String,
    settings: Settings,
    faults: Faults<'a>,
    /// Without a number, Ctrl-C is a normal end.
    rounds: Option<usize>,
    jobs: Jobs,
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
                voters >= 3,
                "the cluster cannot tolerate a failure, which needs 3 voting masters: it has \
                 {voters}; see 'caprock quorum add'"
            );
            if !matches!(faults, Faults::Observed(_)) {
                quorum::check_right_to_transfer(&settings.operator()).await?;
            }
            let (jobs, obstacle) = Jobs::prepare(&settings).await?;
            let is_finite = matches!(faults, Faults::Transfers | Faults::Commands { .. });
            let rounds = rounds.or(is_finite.then_some(voters));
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
            plan.push(format!(
                "Probes:  a framework and small jobs of user {user} in team {team}"
            ));
            plan.push(format!(
                "Limit:   stop at the first loss, or at a gap above {max_gap:?}"
            ));
            plan.extend(obstacle.map(|it| format!("Note:    jobs may stay unchecked: {it}")));
            Ok(Self {
                plan: plan.join("\n"),
                settings,
                faults,
                rounds,
                jobs,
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
            let cx = Context::new(settings, quorum.leader, quorum.applied_index);
            let aborted = async {
                interrupts.notified().await;
                cx.is_interrupted.set(true);
                progress("repairing and cleaning up; press Ctrl-C again to skip that");
                interrupts.notified().await;
            };
            tokio::select! {
                report = self.conduct(&cx, &quorum, &framework, command).boxed_local() => report,
                () = framework.stay_subscribed(&cx) => unreachable!("it never returns"),
                () = aborted => bail!("a master may still be broken: see 'caprock quorum status'"),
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
        let mut rounds = Rounds {
            cx,
            audit: Audit::begin(cx, framework, &self.jobs).await?,
            faults: self.faults,
            command,
            recoveries: 0,
            master_problem: None,
        };
        let ended = tokio::select! {
            ended = rounds.run(quorum, self.rounds) => ended,
            () = probes::run(cx, framework, &self.jobs) => unreachable!("the probes never end"),
        };
        let (record, end_ms) = (cx.record.take(), cx.now_ms());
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
        findings.push(compare_members(masters, quorum).await);
        clean_up(cx, framework, &self.jobs).await;
        Ok(Report::new(self.plan, &record, end_ms, findings, errors))
    }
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
