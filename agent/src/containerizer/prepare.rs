//! The first phase of a launch: creates the sandbox, and computes everything that does not depend
//! on URIs, images or networks.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use caprock_model::Protection;
use caprock_model::job_task::slurm;
use caprock_proto::mesos::v1::container_info::Type;
use caprock_runtime::container::Namespace;

use super::container_config::{ContainerConfig, Trees};
use super::description::{Description, Scope};
use super::error::{DOCKER_DISABLED, Error};
use super::pod::split_volumes;
use super::rootfs::{OciContainer, Provided};
use super::state::Containerizer;
use super::templates::Location;
use super::{cgroups, environment, supported};
use crate::container::rlimit;
use crate::container::run_dir::{GroupPaths, LaunchInfo, RunDir};
use crate::container::view::View;
use crate::fetcher::Item;
use crate::volumes;
use crate::volumes::files::Files;

/// A container that can start once its URIs, images and networks are ready.
#[derive(Debug)]
pub(super) struct Prepared {
    pub id: String,
    pub run: RunDir,
    pub launch_info: LaunchInfo,
    pub group: Option<cgroups::Request>,
    /// `None` for a plain container, which runs without an OCI runtime.
    pub root: Option<OciContainer>,
    /// `None` is the default team.
    pub team: Option<String>,
    pub trees: Option<Box<Trees>>,
    pub items: Vec<Item>,
    /// The files that follow the downloads into the sandbox, and the directory for secret ones.
    /// Those of an OCI container are not known yet.
    pub files: (Files, PathBuf),
    pub stdout: File,
    pub stderr: File,
}

impl Containerizer {
    pub(super) fn prepare(&self, mut config: ContainerConfig) -> Result<Prepared, Error> {
        supported::command(&config.command)?;
        if slurm::is_script(&config.info) {
            slurm::fill(&mut config.info);
            let tmpdir = config.run.choose_tmpdir().map_err(Error::Sandbox)?;
            let name = slurm::TMPDIR_VARIABLE.to_owned();
            config.environment.push((name, tmpdir));
        }
        let tools = &self.settings().tools;
        let description = Description::of(self.settings(), &config)?;
        let mut of_engine = None;
        if let Some(engine) = &tools.engine
            && config.info.r#type() == Type::Docker
            && tools.allowed.docker
        {
            let (client, files) = self.delegate_to_engine(engine, config, &description)?;
            config = client;
            of_engine = Some(files);
        }
        if let Some(field) = config.needs_root {
            self.check_root(field, &config)?;
        }
        let created = config.sandbox.create(config.account.as_ref());
        created.map_err(Error::Sandbox)?;
        let mut launch_info = LaunchInfo {
            program: String::new(),
            arguments: Vec::new(),
            environment: Vec::new(),
            directory: config.sandbox.path.clone(),
            account: config.account.clone(),
            read_only: Vec::new(),
            rlimits: Vec::new(),
            group: None,
            confinement: config.confinement,
            view: None,
            inside: config.inside.clone(),
            is_measured: config.is_measured,
            log_rotation: tools.log_rotation,
            launcher_arguments: self.settings().launcher_arguments.clone(),
        };
        self.close_volumes(&config).map_err(Error::Volumes)?;
        let files = match config.needs_root {
            None => self.prepare_plain(&mut config, &description, &mut launch_info)?,
            Some(_) => Files::default(),
        };
        let outputs = config.sandbox.open_outputs(config.account.as_ref());
        let (stdout, stderr) = outputs.map_err(Error::Sandbox)?;
        let item = |uri| Item {
            is_of_job: config.is_measured,
            ..Item::from(uri)
        };
        Ok(Prepared {
            id: config.id.clone(),
            run: config.run.clone(),
            launch_info,
            group: config.group.clone(),
            team: config.team.clone(),
            trees: config.trees.take(),
            items: config.command.uris.iter().map(item).collect(),
            files: (
                of_engine.unwrap_or(files),
                self.settings().secrets_dir(&config.id),
            ),
            root: config
                .needs_root
                .map(|_| OciContainer::new(config, description)),
            stdout,
            stderr,
        })
    }

    /// Links the volumes of a plain container into its sandbox, and completes its `launch_info`.
    /// Returns its files.
    fn prepare_plain(
        &self,
        config: &mut ContainerConfig,
        description: &Description,
        launch_info: &mut LaunchInfo,
    ) -> Result<Files, Error> {
        let (account, sandbox) = (config.account.as_ref(), &config.sandbox);
        let host_address = self.settings().environment.address();
        let location = Location {
            address: Some(host_address),
            host_address,
            sandbox: &sandbox.path,
        };
        let (templates, command) = (&config.templates, &mut config.command);
        templates.fill(location, &mut config.environment, command, &mut config.info)?;
        (launch_info.program, launch_info.arguments) = supported::program_of(&config.command)?;
        launch_info.rlimits = rlimit::limits_of(config.info.rlimit_info.as_ref())?;
        let work_dir = &self.settings().work_dir;
        let mut info = config.info.clone();
        let of_pod;
        (info.volumes, of_pod) = split_volumes(config.pod.as_ref(), info.volumes);
        let persistent = [config.persistent_volumes.as_slice(), &of_pod].concat();
        volumes::link(work_dir, &sandbox.path, &persistent, account)?;
        let parent = config.parent_sandbox.as_deref();
        let described = volumes::described::attach(&info, &sandbox.path, parent, account)?;
        let marks = &config.templates.marks;
        let mut files = Files::of(&info, marks, &sandbox.path, parent, account);
        if !config.command.uris.is_empty() || config.trees.is_some() {
            files.expect_downloads()?;
        }
        let inherited = [config.read_only.as_slice(), &described].concat();
        let read_only = volumes::read_only(work_dir, of_pod.iter(), &inherited);
        launch_info.read_only = read_only.map_err(Error::Volumes)?;
        launch_info.environment = environment::complete(config.environment.clone());
        let variables = &mut launch_info.environment;
        variables.extend(description.gpus.environment.clone());
        description.home.add_to(variables);
        environment::add_missing(variables, &description.default_variables);
        launch_info.view = description.view.clone();
        Ok(files)
    }

    fn close_volumes(&self, config: &ContainerConfig) -> std::io::Result<()> {
        if !config.confinement.has(Protection::Files) {
            return Ok(());
        }
        let of_pod = config.pod.iter().flat_map(|pod| &pod.volumes);
        let mounts = config.persistent_volumes.iter().chain(of_pod);
        volumes::close(&self.settings().work_dir, mounts, config.account.as_ref())
    }

    /// Checks that this agent can run an OCI container, which `field` requires.
    fn check_root(&self, field: &'static str, config: &ContainerConfig) -> Result<(), Error> {
        let tools = &self.settings().tools;
        let is_disabled = config.info.r#type() == Type::Docker && !tools.allowed.docker;
        let (error, reason) = match &tools.runtime {
            _ if is_disabled => (Error::DockerDisabled, DOCKER_DISABLED.to_owned()),
            Ok(_) => return Ok(()),
            Err(reason) => {
                let source = Arc::clone(reason);
                let error = Error::FieldUnavailable { field, source };
                (error, reason.to_string())
            }
        };
        if !config.is_measured {
            return Err(error);
        }
        // The author of a job has never seen the fields of Mesos.
        let what = if supported::has_image(&config.info) {
            "a task with an image"
        } else {
            "a task with its own network, or with files or volumes at absolute paths"
        };
        Err(Error::UnavailableToJob { what, reason })
    }

    /// Creates the cgroup, and writes the files that the launcher reads.
    pub(super) fn create(
        &self,
        run: &RunDir,
        mut launch_info: LaunchInfo,
        group: Option<cgroups::Request>,
        root: Option<(OciContainer, &Provided)>,
    ) -> Result<PathBuf, Error> {
        launch_info.view = launch_info.view.map(View::without_missing);
        if let (Some(request), Ok(groups)) = (group, &self.settings().tools.groups) {
            groups
                .create(&request, root.is_none(), run)
                .map_err(Error::Cgroup)?;
            launch_info.group = Some(GroupPaths {
                container: request.record.path,
                launchers: groups.launchers(),
                enclosure: None,
            });
        }
        if let Some((root, provided)) = root {
            let (view, pids) = (root.description.view.clone(), root.description.pids);
            let bundle = self.make_bundle(root, provided, run)?;
            // The launcher joins the team's namespace, unless the container has its parent's.
            let is_apart = bundle.container.namespaces.pid == Namespace::Private;
            launch_info.view = view.filter(|_| pids == Scope::Team && is_apart);
            // Checks and sessions inherit this environment.
            launch_info.environment = bundle.container.environment;
        }
        run.create(&launch_info)
            .map_err(|error| Error::io("start the launcher", error))
    }
}
