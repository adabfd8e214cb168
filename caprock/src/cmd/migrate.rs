//! `caprock migrate`: replaces the masters of a running Mesos cluster.

mod mesos;

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use caprock_auth::acl::Action;
use caprock_client::Operator;
use caprock_mesos::migrate::{self, Assessment, Finding, Level, Progress, Source};
use caprock_model::opening::Purpose;
use caprock_proto::mesos::v1::master::{Call, call};
use indicatif::ProgressBar;
use serde_json::json;

use super::interaction::{confirm, report};
use super::{lookup, openings};
use crate::block_on;
use crate::cli::{MigrateCommand, MigrateFlags, QueryFlags};
use crate::output::{self, Fact, Format, Row, visible};
use mesos::Mesos;

pub fn run(flags: &MigrateFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        MigrateCommand::Check { from, output } => block_on(check(&from.from, *output))?,
        MigrateCommand::Import { from, query } => block_on(import(&from.from, query))?,
        MigrateCommand::Status(query) => block_on(status(query))?,
        MigrateCommand::Finish { yes, query } => block_on(finish(*yes, query))?,
    }
}

impl Row for Finding {
    const TITLES: &'static [&'static str] = &["RESULT", "SUBJECT", "DETAILS"];

    fn cells(&self) -> Vec<String> {
        let level = format!("{:?}", self.level).to_lowercase();
        vec![level, self.subject.to_owned(), self.message.clone()]
    }
}

async fn check(from: &str, format: Format) -> anyhow::Result<ExitCode> {
    let mut mesos = Mesos::new(from)?;
    let mut source = mesos.state().await?;
    source.scheduler_addresses = mesos.scheduler_addresses().await?;
    let flags = mesos.flags().await.map(|flags| source.flags = flags);
    let actions: Vec<&str> = Action::ALL.iter().map(|action| action.name()).collect();
    let mut assessment = migrate::check(&source, &actions);
    if let Err(error) = flags {
        let text = format!("flags, modules and ACLs were not checked: {error:#}");
        assessment.note(Level::Blocker, "flags", text);
    }
    if from.starts_with("https://") {
        let text = format!(
            "for agents that use TLS, the masters need --tls-cert, --tls-key and --tls-ca from \
             the same PKI; see {}",
            caprock_process::manual::locate("docs/mesos/migrating.md")
        );
        assessment.note(Level::Warning, "agents", text);
    }
    match format {
        Format::Json => output::print_one(&assessment)?,
        Format::Table => print_assessment(&assessment)?,
    }
    Ok(ExitCode::from(u8::from(!assessment.is_ready())))
}

fn print_assessment(assessment: &Assessment) -> anyhow::Result<()> {
    output::print(Format::Table, &assessment.findings, "findings")?;
    // The commands are comments, so that everything after the table is a valid file.
    let openings = assessment
        .openings
        .iter()
        .flat_map(|it| ["#   ", it.as_str(), "\n"]);
    let text = format!(
        "\n# For `caprock master --config FILE`. Add id, advertise, quorum and data-dir.\n{}\n\
         # Before the import, admit the agents and frameworks:\n{}",
        toml::to_string(&assessment.config)?,
        String::from_iter(openings)
    );
    output::write_out(output::visible_lines(&text).as_bytes())
}

async fn progress(operator: &Operator) -> anyhow::Result<Progress> {
    let body = operator.get_path("/migration").await?;
    serde_json::from_slice(&body).context("the masters sent an invalid migration state")
}

async fn import(from: &str, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let previous = progress(&operator).await?;
    let source = Mesos::new(from)?.state().await?;
    let plan = migrate::plan(&source, &previous);
    let agents = plan.batches.iter().flat_map(|batch| &batch.agents);
    let tasks = agents.clone().filter_map(|agent| agent.report.as_ref());
    let tasks: usize = tasks.map(|report| report.unknown_tasks.len()).sum();
    let agents = agents.count();
    // If the cluster has already switched, the leader rejects the first batch, so no setting is
    // overwritten.
    let bar = ProgressBar::new(agents as u64);
    for batch in &plan.batches {
        let sent = operator.post_protobuf("/migration-import", batch).await;
        sent.context("cannot import agents and tasks")?;
        bar.inc(batch.agents.len() as u64);
    }
    bar.finish_and_clear();
    import_settings(&operator, &source).await?;
    let sent = operator
        .post_protobuf("/migration-import", &plan.last)
        .await;
    sent.context("cannot complete the import")?;
    let lost = source.lost.clone().unwrap_or_default();
    let counts = [
        ("agents", agents),
        ("unreachable_agents", lost.unreachable.len()),
        ("gone_agents", lost.gone.len()),
        ("frameworks", source.frameworks.frameworks.len()),
        ("tasks", tasks),
        ("quotas", migrate::quotas(&source, &[]).len()),
        ("weights", source.weights.len()),
        ("maintenance_windows", source.schedule.windows.len()),
    ];
    match query.output {
        Format::Json => {
            let fields = counts.map(|(name, count)| (name.to_owned(), json!(count)));
            output::print_one(&serde_json::Map::from_iter(fields))?;
        }
        Format::Table => {
            let facts = counts.map(|(name, count)| Fact::new(&name.replace('_', " "), &count));
            output::print(Format::Table, &facts, "counts")?;
        }
    }
    if source.lost.is_none() {
        eprintln!("caprock: {}", migrate::NO_REGISTRY);
    }
    for (hostname, reason) in &plan.skipped {
        eprintln!(
            "caprock: {}",
            visible(&format!("skipped {hostname}: {reason}"))
        );
    }
    ensure!(
        plan.skipped.is_empty(),
        "some agents were not imported: see `caprock migrate check`"
    );
    Ok(ExitCode::SUCCESS)
}

/// Makes the quotas, weights and maintenance schedule equal to those of Mesos.
async fn import_settings(operator: &Operator, source: &Source) -> anyhow::Result<()> {
    let of_type = |kind: call::Type| Call {
        r#type: Some(kind.into()),
        ..Call::default()
    };
    let current = operator.get(call::Type::GetQuota).await?.get_quota;
    let quota_configs = migrate::quotas(source, &current.unwrap_or_default().status.configs);
    if !quota_configs.is_empty() {
        let call = Call {
            update_quota: Some(call::UpdateQuota {
                force: Some(true),
                mask: None,
                quota_configs,
            }),
            ..of_type(call::Type::UpdateQuota)
        };
        operator.call(call).await.context("cannot import quotas")?;
    }
    let current = operator.get(call::Type::GetWeights).await?.get_weights;
    let weight_infos = migrate::weights(source, &current.unwrap_or_default().weight_infos);
    let call = Call {
        update_weights: Some(call::UpdateWeights { weight_infos }),
        ..of_type(call::Type::UpdateWeights)
    };
    operator.call(call).await.context("cannot import weights")?;
    let schedule = source.schedule.clone();
    let call = Call {
        update_maintenance_schedule: Some(call::UpdateMaintenanceSchedule {
            schedule,
            replaces: None,
        }),
        ..of_type(call::Type::UpdateMaintenanceSchedule)
    };
    let result = operator.call(call).await;
    result.context("cannot import the maintenance schedule")?;
    Ok(())
}

async fn status(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let progress = progress(&operator).await?;
    let callers = openings::fetch(&operator).await?.callers;
    let refused = |purpose| {
        let all = callers.iter().filter(|it| it.purpose == Some(purpose));
        let (refused, admitted): (Vec<_>, Vec<_>) = all.partition(|it| it.admitted_by.is_none());
        let refused = refused.into_iter().filter(|it| {
            let mut others = admitted.iter();
            !others.any(|other| other.address == it.address && other.age_ms <= it.age_ms)
        });
        Vec::from_iter(BTreeSet::from_iter(refused.map(openings::source_of)))
    };
    let (schedulers, agents) = (refused(Purpose::Frameworks), refused(Purpose::MesosAgents));
    if matches!(query.output, Format::Json) {
        let mut shown = serde_json::to_value(&progress)?;
        shown["refused_schedulers"] = json!(schedulers);
        shown["refused_agents"] = json!(agents);
        output::print_one(&shown)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut facts = vec![Fact::new("phase", &progress.phase)];
    if !progress.source.is_empty() {
        facts.push(Fact::new("imported from", &progress.source));
    }
    if progress.awaits_import {
        facts.push(Fact::new(
            "waiting for",
            &"a complete `caprock migrate import`",
        ));
    }
    for (name, values) in [
        ("running Mesos master", &progress.mesos_masters),
        ("unreachable agent", &progress.unreachable_agents),
        ("missing agent", &progress.awaited_agents),
        ("refused agent", &agents),
        ("refused scheduler", &schedulers),
    ] {
        facts.extend(values.iter().map(|value| Fact::new(name, value)));
    }
    facts.extend(progress.awaited_frameworks.iter().map(|it| {
        let text = format!("{} ({}), tasks: {}", it.id, it.name, it.tasks);
        Fact::new("missing framework", &text)
    }));
    output::print(Format::Table, &facts, "facts")?;
    Ok(ExitCode::SUCCESS)
}

async fn finish(yes: bool, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let progress = progress(&operator).await?;
    let (agents, frameworks) = (&progress.awaited_agents, &progress.awaited_frameworks);
    let is_running = matches!(progress.phase.as_str(), "imported" | "switched");
    if is_running && !(agents.is_empty() && frameworks.is_empty()) {
        let action = format!(
            "finish although {} agents and {} frameworks are missing (see `caprock migrate \
             status`); their {} tasks are killed unless the frameworks subscribe in time",
            agents.len(),
            frameworks.len(),
            frameworks.iter().map(|it| it.tasks).sum::<usize>()
        );
        confirm(yes, &action)?;
    }
    operator
        .post_path("/migration-finish", String::new())
        .await?;
    if !progress.mesos_masters.is_empty() {
        let masters = progress.mesos_masters.join(", ");
        let text = format!("Mesos masters still run at {masters}: stop and disable them");
        eprintln!("caprock: {}", visible(&text));
    }
    report(query.output, "migration", "migration", "finished")
}
