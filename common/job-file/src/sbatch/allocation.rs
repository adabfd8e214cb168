//! Turns the options that count nodes, tasks, CPUs, GPUs and memory into the size of one task.

use anyhow::{bail, ensure};
use caprock_jobs::Spec;
use caprock_jobs::spec::Megabytes;

use super::Overrides;
use super::values::{self, Gpus, megabytes, positive};

/// The memory of a script that asks for none.
const MEGABYTES_PER_CPU: f64 = 1024.0;
const ONE_NODE: &str = "a script runs on one node: ask for one, or remove this and pass --gang \
                        and --count to run the script once on each";

#[derive(Clone, Copy, Debug)]
enum Memory {
    Node(f64),
    Cpu(f64),
    Gpu(f64),
}

/// The options as they were written.
#[derive(Debug, Default)]
pub struct Allocation {
    nodes: Option<u32>,
    pub listed_nodes: usize,
    ntasks: Option<u32>,
    tasks_per_node: Option<u32>,
    tasks_per_gpu: Option<u32>,
    /// Sockets per node, cores per socket and threads per core.
    topology: [Option<u32>; 3],
    cpus_per_task: Option<u32>,
    cpus_per_gpu: Option<u32>,
    least_cpus: u32,
    overcommit: bool,
    pub exclusive: bool,
    memory: Option<Memory>,
    gpus: Gpus,
    gpus_per_node: Gpus,
    gpus_per_socket: Gpus,
    pub gpus_per_task: Gpus,
    pub gres: Gpus,
}

impl Allocation {
    /// Applies an option, and returns whether it is one of these.
    pub fn set(&mut self, name: &str, value: &str) -> anyhow::Result<bool> {
        match name {
            "nodes" => self.nodes = Some(values::least_nodes(value)?),
            "ntasks" => self.ntasks = Some(positive(value)?),
            "ntasks-per-node" | "tasks-per-node" => self.tasks_per_node = Some(positive(value)?),
            "ntasks-per-gpu" => self.tasks_per_gpu = Some(positive(value)?),
            "sockets-per-node" => self.topology[0] = Some(positive(value)?),
            "cores-per-socket" => self.topology[1] = Some(positive(value)?),
            "threads-per-core" => self.topology[2] = Some(positive(value)?),
            "extra-node-info" => {
                for (count, text) in self.topology.iter_mut().zip(value.split(':')) {
                    *count = (text != "*").then(|| positive(text)).transpose()?;
                }
            }
            "cpus-per-task" => self.cpus_per_task = Some(positive(value)?),
            "cpus-per-gpu" => self.cpus_per_gpu = Some(positive(value)?),
            "mincpus" => self.least_cpus = values::number(value)?,
            "overcommit" => self.overcommit = true,
            "mem" if value.eq_ignore_ascii_case("max") => self.memory = Some(Memory::Node(0.0)),
            "mem" => self.memory = Some(Memory::Node(megabytes(value)?)),
            "mem-per-cpu" => self.memory = Some(Memory::Cpu(megabytes(value)?)),
            "mem-per-gpu" => self.memory = Some(Memory::Gpu(megabytes(value)?)),
            "gpus" => self.gpus = values::gpus(value)?,
            "gpus-per-node" => self.gpus_per_node = values::gpus(value)?,
            "gpus-per-socket" => self.gpus_per_socket = values::gpus(value)?,
            "gpus-per-task" => self.gpus_per_task = values::gpus(value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn gpus_on_node(&self) -> u32 {
        let sockets = self.topology[0].unwrap_or(1);
        let by_socket = self.gpus_per_socket.count.saturating_mul(sockets);
        by_socket.max(self.gres.count).max(self.gpus_per_node.count)
    }

    /// Returns the number of tasks, if the options state or imply one.
    fn tasks(&self) -> Option<u32> {
        let gpus = self.gpus_on_node().max(self.gpus.count);
        let by_gpu = self.tasks_per_gpu.map(|it| it.saturating_mul(gpus.max(1)));
        let by_share = self.gpus.count.checked_div(self.gpus_per_task.count);
        let by_topology = self.topology.into_iter().flatten();
        let by_topology = by_topology.reduce(u32::saturating_mul).filter(|it| *it > 1);
        let stated = self.ntasks.or(self.tasks_per_node).or(by_gpu);
        stated.or(by_share.filter(|it| *it > 0)).or(by_topology)
    }

    /// Returns the option that asks for several nodes, and why that is refused.
    pub fn check_one_node(&self) -> Result<(), (&'static str, anyhow::Error)> {
        let on_node = self.gpus_on_node();
        let has_more_tasks = self
            .ntasks
            .zip(self.tasks_per_node)
            .is_some_and(|it| it.0 > it.1);
        // Slurm reduces the nodes to the number of tasks.
        let option = match self.nodes {
            Some(2..) if self.ntasks != Some(1) => "nodes",
            None if self.listed_nodes > 1 && self.ntasks != Some(1) => "nodelist",
            _ if has_more_tasks => "ntasks",
            _ if on_node > 0 && self.gpus.count > on_node => "gpus",
            _ => return Ok(()),
        };
        Err((option, anyhow::anyhow!(ONE_NODE)))
    }

    /// Sets the size of a job, and the variables that repeat the options. Amounts for each CPU or
    /// GPU follow the flags that will override those.
    pub fn apply(&self, spec: &mut Spec, flags: &Overrides) -> anyhow::Result<()> {
        let tasks = self.tasks();
        let by_task = self.gpus_per_task.count.saturating_mul(tasks.unwrap_or(1));
        let gpus = by_task.max(self.gpus_on_node()).max(self.gpus.count);
        spec.gpus = flags.gpus.unwrap_or(gpus);
        let sharing = tasks.filter(|_| !self.overcommit).unwrap_or(1);
        let by_task = sharing.saturating_mul(self.cpus_per_task.unwrap_or(1));
        let by_gpu = spec.gpus.saturating_mul(self.cpus_per_gpu.unwrap_or(0));
        let cpus = by_task.max(by_gpu).max(self.least_cpus);
        spec.cpus = flags.cpus.unwrap_or(cpus.into());
        let default = MEGABYTES_PER_CPU * spec.cpus.ceil();
        let stated = self.memory.map(|memory| match memory {
            Memory::Node(size) => Ok(size),
            Memory::Cpu(size) => Ok(size * spec.cpus),
            Memory::Gpu(size) if spec.gpus > 0 => Ok(size * f64::from(spec.gpus)),
            Memory::Gpu(_) => bail!("--mem-per-gpu needs GPUs: add --gpus"),
        });
        let stated = stated.transpose()?;
        spec.mem = Megabytes(stated.filter(|it| *it > 0.0).unwrap_or(default));
        let slurm = spec.slurm.get_or_insert_default();
        (slurm.ntasks, slurm.all_cpus) = (tasks, self.exclusive);
        slurm.all_memory = flags.mem.is_none() && stated.map_or(self.exclusive, |it| it == 0.0);
        let all = [
            &self.gres,
            &self.gpus,
            &self.gpus_per_node,
            &self.gpus_per_socket,
            &self.gpus_per_task,
        ];
        let mut models = all.into_iter().filter_map(|it| it.model.as_ref());
        if let Some(model) = models.next().filter(|_| spec.gpus > 0) {
            ensure!(
                models.all(|other| other == model),
                "a job cannot mix types of GPUs: name one"
            );
            spec.constraints.push(format!("* == {model}"));
        }
        self.set_variables(spec, flags);
        Ok(())
    }

    fn set_variables(&self, spec: &mut Spec, flags: &Overrides) {
        let count = |gpus: &Gpus| Some(gpus.count).filter(|it| *it > 0 && flags.gpus.is_none());
        let cpus_per_task = self.cpus_per_task.filter(|_| flags.cpus.is_none());
        let counts = [
            ("SLURM_CPUS_PER_TASK", cpus_per_task),
            ("SLURM_CPUS_PER_GPU", self.cpus_per_gpu),
            ("SLURM_NTASKS_PER_NODE", self.tasks_per_node),
            ("SLURM_NTASKS_PER_GPU", self.tasks_per_gpu),
            ("SLURM_GPUS", count(&self.gpus)),
            ("SLURM_GPUS_PER_NODE", count(&self.gpus_per_node)),
            ("SLURM_GPUS_PER_TASK", count(&self.gpus_per_task)),
            ("SLURM_OVERCOMMIT", self.overcommit.then_some(1)),
        ];
        let counts = counts
            .into_iter()
            .filter_map(|it| Some((it.0, it.1?.into())));
        let memory = match self.memory.filter(|_| flags.mem.is_none()) {
            Some(Memory::Cpu(size)) => Some(("SLURM_MEM_PER_CPU", size)),
            Some(Memory::Gpu(size)) => Some(("SLURM_MEM_PER_GPU", size)),
            Some(Memory::Node(_)) | None => None,
        };
        for (name, value) in counts.chain(memory) {
            spec.env
                .insert(name.to_owned(), f64::to_string(&value).into());
        }
    }
}
