//! `caprock volume`: persistent volumes.

use std::process::ExitCode;

use anyhow::{Context, bail};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::resource::DiskInfo;
use caprock_proto::mesos::v1::resource::disk_info::Persistence;
use caprock_proto::mesos::v1::value::Scalar;
use caprock_proto::mesos::v1::{Resource, Volume, volume};
use serde::Serialize;

use super::interaction::{confirm, report};
use super::lookup::{self, Named};
use super::manage_agent::find;
use super::reservation::{resources_of, role_of};
use crate::cli::QueryFlags;
use crate::cli::operate::{CreateVolumeFlags, OneAgent, VolumeCommand, VolumeFlags};
use crate::output::{self, Row};
use crate::{block_on, operator};

#[derive(Serialize)]
struct VolumeRow<'a> {
    id: &'a str,
    agent_id: &'a str,
    hostname: &'a str,
    role: &'a str,
    size_mb: f64,
    in_use: bool,
}

impl Row for VolumeRow<'_> {
    const TITLES: &'static [&'static str] = &["VOLUME", "AGENT", "ROLE", "SIZE (MB)", "IN USE"];

    fn cells(&self) -> Vec<String> {
        let size = output::number(self.size_mb);
        let in_use = if self.in_use { "yes" } else { "no" };
        let cells = [self.id, self.hostname, self.role, &size, in_use];
        cells.map(str::to_owned).to_vec()
    }
}

pub fn run(flags: &VolumeFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        VolumeCommand::List(query) => block_on(list(query))?,
        VolumeCommand::Create(flags) => block_on(create(flags))?,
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
    let agents = lookup::agents(&lookup::operator(&query.target)).await?;
    let mut rows = Vec::new();
    for agent in &agents {
        for resource in &agent.total_resources {
            let (Some(id), Some(role)) = (id_of(resource), role_of(resource)) else {
                continue;
            };
            let mut used = agent.allocated_resources.iter();
            rows.push(VolumeRow {
                id,
                agent_id: agent.id(),
                hostname: agent.name(),
                role,
                size_mb: size_of(resource),
                in_use: used.any(|used| id_of(used) == Some(id) && role_of(used) == Some(role)),
            });
        }
    }
    output::print(query.output, &rows, "volumes")?;
    Ok(ExitCode::SUCCESS)
}

async fn create(flags: &CreateVolumeFlags) -> anyhow::Result<ExitCode> {
    let (operator, agent) = find(&flags.agent).await?;
    let (role, size) = (flags.role.as_str(), f64::from(flags.size));
    let is_free_disk = |it: &Resource| it.name == "disk" && it.disk.is_none();
    let mut disk = resources_of(&agent)?
        .into_iter()
        .find(|it| is_free_disk(it) && role_of(it) == Some(role) && size_of(it) >= size)
        .with_context(|| {
            let name = agent.name();
            format!(
                "role {role} has less than {size} MB of reserved disk on {name}: run `caprock \
                 reserve {name} --role {role} --resources disk:{size}` first"
            )
        })?;
    disk.scalar = Some(Scalar { value: size });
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
    let id = &flags.volume;
    report(flags.agent.query.output, id, id, "created")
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
