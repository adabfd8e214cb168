//! `caprock volume`: persistent volumes.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use caprock_client::Operator;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::resource::DiskInfo;
use caprock_proto::mesos::v1::resource::disk_info::Persistence;
use caprock_proto::mesos::v1::value::Scalar;
use caprock_proto::mesos::v1::{Resource, Volume, volume};
use serde::Serialize;

use super::agents::Problems;
use super::interaction::{confirm, report};
use super::lookup::{self, AgentState, Named};
use super::manage_agent::find;
use super::reservation::{has_labels, reserve_call, reserved, resources_of, role_of};
use crate::cli::QueryFlags;
use crate::cli::operate::{CreateVolumeFlags, OneAgent, VolumeCommand, VolumeFlags};
use crate::output::{self, Row};
use crate::teams::Selection;
use crate::{block_on, operator};

#[derive(Serialize)]
struct VolumeRow<'a> {
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    agent_id: &'a str,
    hostname: &'a str,
    role: &'a str,
    size_mb: f64,
    in_use: bool,
    /// `available`, `missing`, `deleting`, `unclaimed` or `unreachable`. A volume that is being
    /// deleted or is unclaimed has the size 0.
    state: &'static str,
    /// Why the volume is missing, or is not deleted yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'a str>,
}

impl Row for VolumeRow<'_> {
    const TITLES: &'static [&'static str] =
        &["VOLUME", "AGENT", "ROLE", "SIZE (MB)", "IN USE", "STATE"];

    fn team(&self) -> Option<&str> {
        self.team
    }

    fn cells(&self) -> Vec<String> {
        let size = output::number(self.size_mb);
        let in_use = if self.in_use { "yes" } else { "no" };
        let cells = [self.id, self.hostname, self.role, &size, in_use, self.state];
        cells.map(str::to_owned).to_vec()
    }
}

pub fn run(flags: &VolumeFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        VolumeCommand::List(query) => block_on(list(query))?,
        VolumeCommand::Create(flags) => block_on(create(flags))?,
        VolumeCommand::Adopt(flags) => block_on(adopt(flags))?,
        VolumeCommand::Destroy {
            agent,
            volume,
            role,
            confirmation,
        } => block_on(destroy(agent, volume, role.as_deref(), confirmation.yes))?,
    }
}

fn id_of(resource: &Resource) -> Option<&str> {
    Some(&resource.disk.as_ref()?.persistence.as_ref()?.id)
}

fn size_of(resource: &Resource) -> f64 {
    resource.scalar.as_ref().map_or(0.0, |size| size.value)
}

async fn list(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&query.target);
    let selection = Selection::fetch(&operator).await?;
    let agents = lookup::agents(&operator).await?;
    let problems = Problems::fetch(&operator).await?;
    let mut rows = resource_rows(&agents, &problems, &selection);
    rows.extend(leftover_rows(&problems, &selection));
    rows.retain(|row| selection.lists(row.team));
    if query.output == output::Format::Table && rows.iter().any(|row| row.state == "unclaimed") {
        eprintln!("`caprock volume adopt` makes an unclaimed volume usable again");
    }
    output::print(query.output, &rows, "volumes")?;
    for row in rows
        .iter()
        .filter(|_| query.output == output::Format::Table)
    {
        if let Some(problem) = row.problem {
            let text = format!("{} on {}: {problem}", row.id, row.hostname);
            eprintln!("{}", output::visible(&text));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the volumes that are among the resources of these agents.
fn resource_rows<'a>(
    agents: &'a [AgentState],
    problems: &'a Problems,
    selection: &'a Selection,
) -> Vec<VolumeRow<'a>> {
    let mut rows = Vec::new();
    for agent in agents {
        for resource in &agent.total_resources {
            let (Some(id), Some(role)) = (id_of(resource), role_of(resource)) else {
                continue;
            };
            let mut unusable = problems.unusable_volumes().filter(|(of, it)| {
                of.agent_id == agent.id() && it.id == id && it.role == role && !it.is_destroyed
            });
            let problem = unusable.next().map(|(_, it)| it.message.as_str());
            let mut used = agent.allocated_resources.iter();
            rows.push(VolumeRow {
                id,
                team: selection.team_of_role(role),
                agent_id: agent.id(),
                hostname: agent.name(),
                role,
                size_mb: size_of(resource),
                in_use: used.any(|used| id_of(used) == Some(id) && role_of(used) == Some(role)),
                state: problem.map_or("available", |_| "missing"),
                problem,
            });
        }
    }
    rows
}

/// Returns the volumes that are being deleted, are unclaimed or are on an unreachable agent.
fn leftover_rows<'a>(problems: &'a Problems, selection: &'a Selection) -> Vec<VolumeRow<'a>> {
    let destroyed = problems
        .unusable_volumes()
        .filter(|(_, it)| it.is_destroyed);
    let destroyed = destroyed.map(|(agent, volume)| VolumeRow {
        id: &volume.id,
        team: selection.team_of_role(&volume.role),
        agent_id: &agent.agent_id,
        hostname: &agent.hostname,
        role: &volume.role,
        size_mb: 0.0,
        in_use: false,
        state: "deleting",
        problem: Some(&volume.message),
    });
    let mut rows: Vec<_> = destroyed.collect();
    for agent in problems.0.values() {
        for (state, volumes) in [
            ("unclaimed", &agent.unclaimed_volumes),
            ("unreachable", &agent.unreachable_volumes),
        ] {
            rows.extend(volumes.iter().map(|volume| VolumeRow {
                id: &volume.id,
                team: selection.team_of_role(&volume.role),
                agent_id: &agent.agent_id,
                hostname: &agent.hostname,
                role: &volume.role,
                size_mb: volume.size_mb.unwrap_or_default(),
                in_use: false,
                state,
                problem: None,
            }));
        }
    }
    rows
}

/// Finds reserved disk from which the volume can be created.
fn free_disk(
    agent: &AgentState,
    role: &str,
    flags: &CreateVolumeFlags,
) -> anyhow::Result<Option<Resource>> {
    let is_free_disk = |it: &Resource| it.name == "disk" && it.disk.is_none();
    Ok(resources_of(agent)?.into_iter().find(|it| {
        let is_ours = role_of(it) == Some(role) && has_labels(it, &flags.labels.labels);
        is_free_disk(it) && is_ours && size_of(it) >= f64::from(flags.size)
    }))
}

async fn create(flags: &CreateVolumeFlags) -> anyhow::Result<ExitCode> {
    let (operator, agent) = find(&flags.agent).await?;
    let selection = Selection::fetch(&operator).await?;
    let role = selection.required_role(flags.role.as_deref())?;
    let disk = free_disk(&agent, &role, flags)?.with_context(|| {
        let (name, size) = (agent.name(), flags.size);
        format!(
            "role {role} has less than {size} MB of reserved disk on {name}: run `caprock \
             reservation create {name} --role {role} --resources disk:{size}` first, with the same \
             labels"
        )
    })?;
    create_from(&operator, &agent, disk, flags).await?;
    let id = &flags.volume;
    report(flags.agent.query.output, id, id, "created")
}

async fn adopt(flags: &CreateVolumeFlags) -> anyhow::Result<ExitCode> {
    let (operator, agent) = find(&flags.agent).await?;
    let selection = Selection::fetch(&operator).await?;
    let (id, role) = (
        &flags.volume,
        &selection.required_role(flags.role.as_deref())?,
    );
    let problems = Problems::fetch(&operator).await?;
    let own = problems.0.get(agent.id());
    let unclaimed = own.map_or(&[][..], |own| &own.unclaimed_volumes);
    ensure!(
        unclaimed.iter().any(|it| it.id == *id && it.role == *role),
        "there is no unclaimed volume '{id}' of role {role} on {}: see `caprock volume list`",
        agent.name()
    );
    let disk = match free_disk(&agent, role, flags)? {
        Some(disk) => disk,
        None => {
            let disk = reserved(&format!("disk:{}", flags.size), role, &flags.labels.labels)?;
            operator.call(reserve_call(&agent, disk.clone())).await?;
            disk.into_iter().next().context("--size must be positive")?
        }
    };
    // The agent keeps the contents of a directory that already exists.
    create_from(&operator, &agent, disk, flags).await?;
    report(flags.agent.query.output, id, id, "adopted")
}

async fn create_from(
    operator: &Operator,
    agent: &AgentState,
    mut disk: Resource,
    flags: &CreateVolumeFlags,
) -> anyhow::Result<()> {
    disk.scalar = Some(Scalar {
        value: f64::from(flags.size),
    });
    disk.disk = Some(DiskInfo {
        persistence: Some(Persistence {
            id: flags.volume.clone(),
            principal: operator::principal().map(str::to_owned),
        }),
        volume: Some(Volume {
            mode: volume::Mode::Rw.into(),
            container_path: flags.container_path.clone(),
            ..Volume::default()
        }),
        ..DiskInfo::default()
    });
    let call = Call {
        r#type: Some(call::Type::CreateVolumes.into()),
        create_volumes: Some(call::CreateVolumes {
            agent_id: agent.id().into(),
            volumes: vec![disk],
        }),
        ..Call::default()
    };
    operator.call(call).await?;
    Ok(())
}

async fn destroy(
    named: &OneAgent,
    id: &str,
    role: Option<&str>,
    yes: bool,
) -> anyhow::Result<ExitCode> {
    let (operator, agent) = find(named).await?;
    let name = agent.name();
    let mut volumes = resources_of(&agent)?;
    volumes.retain(|it| id_of(it) == Some(id) && (role.is_none() || role_of(it) == role));
    let selection = Selection::if_named(&operator).await?;
    volumes.retain(|it| role_of(it).is_some_and(|it| selection.lists(selection.team_of_role(it))));
    match volumes.len() {
        0 => bail!("there is no volume '{id}' on {name}: see `caprock volume list`"),
        1 => confirm(yes, &format!("delete volume {id} on {name} with its data"))?,
        _ => bail!("several roles have a volume '{id}' on {name}: pass --role"),
    }
    let call = Call {
        r#type: Some(call::Type::DestroyVolumes.into()),
        destroy_volumes: Some(call::DestroyVolumes {
            agent_id: agent.id().into(),
            volumes,
        }),
        ..Call::default()
    };
    operator.call(call).await?;
    report(named.query.output, id, id, "destroyed")
}
