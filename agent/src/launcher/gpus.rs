//! The process that loads NVIDIA's management library (NVML) for the agent. It answers each line on
//! its stdin with an [`Answer`].

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use caprock_agent_core::gpus::{Card, Sample, Unit};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, Nvml};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::error::Error;
use crate::containerizer::gpus::nodes;
use crate::nvidia::Answer;

type Samples = BTreeMap<String, Sample>;

pub(super) fn run(creates_nodes: bool) -> Result<(), Error> {
    // While the driver hangs, this process does not notice that its stdin is closed.
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| Error::io("follow the agent", error))?;
    let library = Nvml::init();
    let root = Path::new("/");
    if creates_nodes && (library.is_ok() || nodes::has_control(root)) && !nodes::has_uvm(root) {
        create_uvm_node(root);
    }
    match serve(&library) {
        // The agent has stopped, and no longer needs the answer.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        served => served.map_err(|error| Error::io("report the GPUs", error)),
    }
}

fn serve(library: &Result<Nvml, NvmlError>) -> io::Result<()> {
    for question in io::stdin().lines() {
        question?;
        let answer = match library {
            Ok(library) => survey(library).unwrap_or_else(|it| Answer::Failed(it.to_string())),
            Err(NvmlError::LibloadingError(_)) => Answer::NoLibrary,
            Err(error) => Answer::Failed(error.to_string()),
        };
        // The library may have left a line unfinished.
        writeln!(io::stdout(), "\n{}", serde_json::to_string(&answer)?)?;
    }
    Ok(())
}

/// CUDA creates this node when it is first used, through a set-user-ID program that a confined task
/// cannot run. That program also loads the kernel module, but not every installation has it.
fn create_uvm_node(root: &Path) {
    let mut command = Command::new("nvidia-modprobe");
    command.args(["-u", "-c", "0"]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // The agent looks for the node afterwards, and reports if it is missing.
    let _ = command.status();
    if !nodes::has_uvm(root) {
        let _ = nodes::make_uvm(root);
    }
}

/// Leaves out the cards that have failed, unless all have.
fn survey(library: &Nvml) -> Result<Answer, NvmlError> {
    let (mut cards, mut samples, mut failure) = (Vec::new(), Samples::new(), None);
    for index in 0..library.device_count()? {
        match read_card(library, index, &mut samples) {
            Ok(card) => cards.push(card),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if cards.is_empty() => Err(error),
        _ => Ok(Answer::Found { cards, samples }),
    }
}

fn read_card(library: &Nvml, index: u32, samples: &mut Samples) -> Result<Card, NvmlError> {
    let device = library.device_by_index(index)?;
    // Most models have no MIG, and refuse the question.
    let is_split = device.mig_mode().is_ok_and(|mode| mode.current != 0);
    let partitions = is_split.then(|| read_partitions(&device, samples));
    Ok(Card {
        partitions: partitions.transpose()?,
        minor: device.minor_number().ok(),
        whole: read_unit(&device, index, samples)?,
    })
}

fn read_partitions(card: &Device<'_>, samples: &mut Samples) -> Result<Vec<Unit>, NvmlError> {
    let mut partitions = Vec::new();
    // This is the number of slots, some of which are empty.
    for index in 0..card.mig_device_count()? {
        match card.mig_device_by_index(index) {
            Ok(partition) => partitions.push(read_unit(&partition, index, samples)?),
            Err(NvmlError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(partitions)
}

/// Only the UUID is essential. Old drivers, partitions and integrated GPUs each lack some figures.
fn read_unit(device: &Device<'_>, index: u32, samples: &mut Samples) -> Result<Unit, NvmlError> {
    let (uuid, memory) = (device.uuid()?, device.memory_info().ok());
    let sample = Sample {
        busy_percent: device.utilization_rates().ok().map(|it| it.gpu.min(100)),
        used_bytes: memory.as_ref().map(|it| it.used),
    };
    samples.insert(uuid.clone(), sample);
    Ok(Unit {
        index,
        uuid,
        model: device.name().ok(),
        memory_bytes: memory.map(|it| it.total),
    })
}
