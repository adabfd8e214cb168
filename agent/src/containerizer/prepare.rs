//! The first part of a launch: the sandbox, and everything that is known before URIs, images and
//! networks are there.

use std::fs::File;
use std::path::PathBuf;

use caprock_proto::mesos::v1::container_info::Type;

use super::container_config::{ContainerConfig, no_group, no_sandbox};
use super::rootfs::{OwnRoot, Provided};
use super::run_dir::{GroupPaths, LaunchInfo, RunDir};
use super::{Containerizer, cgroups, environment, launch, rlimit, supported};
use crate::fetcher::Item;
use crate::volumes;

/// A container whose command can start as soon as what it needs is there.
#[derive(Debug)]
pub(super) struct Prepared {
    pub run: RunDir,
    pub launch_info: LaunchInfo,
    pub group: Option<cgroups::Wanted>,
    /// None for a container that runs beside the agent, in the files of the host.
    pub root: Option<OwnRoot>,
    pub items: Vec<Item>,
    pub stdout: File,
    pub stderr: File,
}

impl Containerizer {
    pub(super) fn prepare(&self, mut config: ContainerConfig) -> Result<Prepared, String> {
        supported::command(&config.command)?;
        let tools = &self.settings().tools;
        let mut gpus = Vec::new();
        if let Some(engine) = &tools.engine
            && config.info.r#type() == Type::Docker
            && tools.allowed.docker
        {
            config = self.hand_over(engine, config)?;
        } else {
            let assigned = tools
                .gpus
                .assign(&config.id.as_str().into(), &config.resources);
            gpus = assigned.map_err(|error| format!("Failed to assign GPUs: {error}"))?;
        }
        if let Some(field) = config.needs_root {
            self.check_root(field, config.info.r#type())?;
        }
        let account = config.account.as_ref();
        let sandbox = &config.sandbox;
        sandbox.create(account).map_err(no_sandbox)?;
        let mut launch_info = LaunchInfo {
            program: String::new(),
            arguments: Vec::new(),
            environment: Vec::new(),
            directory: sandbox.path.clone(),
            account: config.account.clone(),
            read_only: Vec::new(),
            rlimits: Vec::new(),
            group: None,
            inside: config.inside.clone(),
            log_rotation: tools.log_rotation,
            launcher_arguments: self.settings().launcher_arguments.clone(),
        };
        if config.needs_root.is_none() {
            (launch_info.program, launch_info.arguments) = launch::program_of(&config.command)?;
            launch_info.rlimits = rlimit::limits_of(config.info.rlimit_info.as_ref())?;
            let work_dir = &self.settings().work_dir;
            volumes::link(work_dir, &sandbox.path, &config.persistent_volumes, account)?;
            let parent = config.parent_sandbox.as_deref();
            let described =
                volumes::described::attach(&config.info, &sandbox.path, parent, account)?;
            launch_info.read_only = [config.read_only.as_slice(), &described].concat();
            launch_info.environment = environment::complete(config.environment.clone());
            launch_info
                .environment
                .extend(super::gpus::environment(&gpus));
            super::home::add(&mut launch_info.environment, account, &sandbox.path);
        }
        let (stdout, stderr) = sandbox.open_outputs(account).map_err(no_sandbox)?;
        Ok(Prepared {
            run: config.run.clone(),
            launch_info,
            group: config.group.clone(),
            items: config.command.uris.iter().map(Item::from).collect(),
            root: config.needs_root.map(|_| OwnRoot {
                gpus,
                ..OwnRoot::from(config)
            }),
            stdout,
            stderr,
        })
    }

    /// Whether this agent can give a container what only a root of its own has.
    fn check_root(&self, field: &str, kind: Type) -> Result<(), String> {
        let tools = &self.settings().tools;
        if kind == Type::Docker && !tools.allowed.docker {
            return Err(
                "None of the enabled containerizers (mesos) could create a container for the \
                 provided TaskInfo/ExecutorInfo message: it asks for Docker"
                    .into(),
            );
        }
        match &tools.runtime {
            Ok(_) => Ok(()),
            Err(reason) => Err(format!("'{field}' cannot be done on this agent: {reason}")),
        }
    }

    /// Writes what the launcher reads, and makes the control group that it needs.
    pub(super) fn create(
        &self,
        run: &RunDir,
        mut launch_info: LaunchInfo,
        group: Option<cgroups::Wanted>,
        root: Option<(OwnRoot, &Provided)>,
    ) -> Result<PathBuf, String> {
        if let (Some(wanted), Ok(groups)) = (group, &self.settings().tools.groups) {
            groups.create(&wanted, run).map_err(no_group)?;
            launch_info.group = Some(GroupPaths {
                container: wanted.record.path,
                launchers: groups.launchers(),
            });
        }
        if let Some((root, provided)) = root {
            let bundle = self.make_bundle(root, provided, run)?;
            // For commands that run beside it.
            launch_info.environment = bundle.container.environment;
        }
        run.create(&launch_info)
            .map_err(|error| format!("Failed to start the launcher: {error}"))
    }
}
