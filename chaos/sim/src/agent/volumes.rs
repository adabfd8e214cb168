//! The disk with an agent's persistent volumes. In half of the cases, it is missing for as long as
//! the agent is short of disk space.

use caprock_agent_core::{Input, VolumeOutcome, VolumeStep, VolumeWork};

use crate::oracle::property::VOLUMES;
use crate::world::World;

impl World {
    /// Performs a step as the real shell does, and answers it.
    pub(super) fn tend_volume(&mut self, agent: usize, work: VolumeWork) {
        let may_be_missing = self.case.seed % 2 == 1 && !self.quiet;
        let host = &mut self.agents[agent];
        let is_missing = may_be_missing && host.pressure_until.is_some_and(|it| self.now < it);
        if let Some(former) = work.former.as_ref().filter(|_| !is_missing)
            && host.volumes.remove(former)
        {
            host.volumes.insert(work.volume.clone());
        }
        let (exists, is_marked) = (
            host.volumes.contains(&work.volume),
            host.markers.contains(&work.token),
        );
        let outcome = match work.step {
            VolumeStep::Create if is_missing => VolumeOutcome::Failed("no disk".to_owned()),
            _ if is_missing => VolumeOutcome::Absent("no disk".to_owned()),
            VolumeStep::Mark if !exists => VolumeOutcome::Absent("no directory".to_owned()),
            VolumeStep::Check | VolumeStep::Delete if !is_marked => {
                VolumeOutcome::Absent("no marker".to_owned())
            }
            VolumeStep::Create | VolumeStep::Mark => {
                host.volumes.insert(work.volume.clone());
                host.markers.insert(work.token.clone());
                VolumeOutcome::Done
            }
            VolumeStep::Check if !exists => {
                let text = format!(
                    "agent {agent} has deleted {:?}, which it keeps",
                    work.volume
                );
                return self.fail(VOLUMES, text);
            }
            VolumeStep::Check => VolumeOutcome::Done,
            VolumeStep::Delete => {
                host.volumes.remove(&work.volume);
                VolumeOutcome::Done
            }
            VolumeStep::Unmark => {
                host.markers.remove(&work.token);
                VolumeOutcome::Done
            }
        };
        self.send_container_input(agent, Input::VolumeTended(work, outcome));
    }
}
