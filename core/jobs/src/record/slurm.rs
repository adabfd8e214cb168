//! The stored form of the field `slurm`. It has no place for the values of the environment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;
use crate::spec::slurm::Slurm;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlurmRecord {
    #[serde(skip_serializing_if = "is_default")]
    job_name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    ntasks: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    input: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    error: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    append: bool,
    #[serde(skip_serializing_if = "is_default")]
    umask: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    signal: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    singleton: bool,
    /// Added in log revision 12.
    #[serde(skip_serializing_if = "is_default")]
    no_requeue: bool,
    #[serde(skip_serializing_if = "is_default")]
    all_cpus: bool,
    #[serde(skip_serializing_if = "is_default")]
    all_memory: bool,
    #[serde(skip_serializing_if = "is_default")]
    stored_environment: Option<String>,
}

impl From<Slurm> for SlurmRecord {
    fn from(slurm: Slurm) -> Self {
        Self {
            job_name: slurm.job_name,
            ntasks: slurm.ntasks,
            input: slurm.input,
            error: slurm.error,
            append: slurm.append,
            umask: slurm.umask,
            signal: slurm.signal,
            singleton: slurm.singleton,
            no_requeue: slurm.no_requeue,
            all_cpus: slurm.all_cpus,
            all_memory: slurm.all_memory,
            stored_environment: slurm.stored_environment,
        }
    }
}

impl From<SlurmRecord> for Slurm {
    fn from(record: SlurmRecord) -> Self {
        Self {
            job_name: record.job_name,
            ntasks: record.ntasks,
            input: record.input,
            error: record.error,
            append: record.append,
            umask: record.umask,
            signal: record.signal,
            singleton: record.singleton,
            no_requeue: record.no_requeue,
            all_cpus: record.all_cpus,
            all_memory: record.all_memory,
            environment: BTreeMap::new(),
            stored_environment: record.stored_environment,
        }
    }
}
