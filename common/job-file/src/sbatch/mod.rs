//! Reads the `#SBATCH` lines of a Slurm script into a job. Nothing here reads the machine.

mod allocation;
mod credentials;
mod directives;
mod environment;
mod options;
mod values;

use caprock_jobs::spec::{Megabytes, Span};

pub use directives::Directives;
pub use environment::{Credentials, Export};

/// The flags of a submission on which the meaning of other options depends. The caller applies
/// them to the job afterwards.
#[derive(Debug, Default)]
pub struct Overrides {
    pub cpus: Option<f64>,
    pub mem: Option<Megabytes>,
    pub gpus: Option<u32>,
    pub time_limit: Option<Span>,
}
