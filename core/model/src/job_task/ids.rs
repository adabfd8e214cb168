//! The IDs of the job runner's tasks and volumes.

use std::fmt;

use crate::team;

/// The ID of a task: `NAME.JOB.INDEX.ATTEMPT`, followed by `.SIDECAR` for a sidecar. For example,
/// `report.17.0.1` is the first attempt at index 0 of job 17.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobTaskId<'a> {
    /// The name of the job, without its team.
    pub name: &'a str,
    pub job: u64,
    /// The index as the task sees it, which in an array need not be the position of its run.
    pub index: u32,
    pub attempt: u32,
    /// The name of the sidecar, which is never a number.
    pub sidecar: Option<&'a str>,
}

impl<'a> JobTaskId<'a> {
    /// Parses the ID of a main task or a sidecar. Another framework can choose the same form, so
    /// the caller has to know that the task is the runner's.
    pub fn parse(id: &'a str) -> Option<Self> {
        Self::parse_main(id).or_else(|| {
            let (main, name) = id.rsplit_once('.')?;
            Some(Self {
                sidecar: Some(name),
                ..Self::parse_main(main)?
            })
        })
    }

    /// Parses the ID of a main task, and returns `None` for that of a sidecar.
    pub fn parse_main(id: &'a str) -> Option<Self> {
        let mut parts = id.rsplitn(4, '.');
        Some(Self {
            attempt: parts.next()?.parse().ok()?,
            index: parts.next()?.parse().ok()?,
            job: parts.next()?.parse().ok()?,
            name: parts.next()?,
            sidecar: None,
        })
    }

    /// Returns the ID of the main task, if `id` is that of a sidecar.
    pub fn main_of(id: &'a str) -> Option<&'a str> {
        id.strip_suffix(Self::parse(id)?.sidecar?)?
            .strip_suffix('.')
    }

    /// Returns the ID of a sidecar, given that of its main task.
    pub fn of_sidecar(main: &str, name: &str) -> String {
        format!("{main}.{name}")
    }
}

impl fmt::Display for JobTaskId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}.{}.{}",
            self.name, self.job, self.index, self.attempt
        )?;
        self.sidecar.map_or(Ok(()), |name| write!(f, ".{name}"))
    }
}

const VOLUME_PREFIX: &str = "jobs.";

/// The persistence ID of a service's volume: `jobs.SERVICE.INDEX.NAME`. The leader lets no other
/// scheduler create such an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobVolumeId<'a> {
    /// The qualified name of the service, such as `db@shop`.
    pub service: &'a str,
    pub index: u32,
    pub name: &'a str,
}

impl<'a> JobVolumeId<'a> {
    /// Parses a persistence ID, and returns `None` if it has another form.
    pub fn parse(id: &'a str) -> Option<Self> {
        let mut parts = id.strip_prefix(VOLUME_PREFIX)?.splitn(3, '.');
        Some(Self {
            service: parts.next()?,
            index: parts.next()?.parse().ok()?,
            name: parts.next()?,
        })
    }

    /// Returns the team of the service. `None` is the default team.
    pub fn team(&self) -> Option<&'a str> {
        team::split(self.service).1
    }
}

impl fmt::Display for JobVolumeId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{VOLUME_PREFIX}{}.{}.{}",
            self.service, self.index, self.name
        )
    }
}
