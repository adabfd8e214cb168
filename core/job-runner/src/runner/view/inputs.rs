//! Names the job that each entry of `inputs` has resolved to.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::ResolvedInput;

use crate::runner::JobTable;
use crate::runner::store::NO_RUN;

impl JobTable {
    /// Describes the inputs of one of a job's definitions.
    pub(crate) fn resolved_inputs(&self, reader: JobId, spec: &Spec) -> Vec<ResolvedInput> {
        let describe = |(input, id): (&String, Option<JobId>)| ResolvedInput {
            input: input.clone(),
            job: id,
            name: id.and_then(|id| Some(self.get(&id)?.spec.name.clone())),
            follows_schedule: false,
        };
        let mut ids = spec.input_jobs();
        let all = spec.inputs.iter();
        let all = all.map(|input| (input, ids.next().filter(|id| *id != NO_RUN)));
        let mut all = Vec::from_iter(all.map(describe));
        for (position, key) in self.followed(reader, spec) {
            let schedule = self.schedule_called(&key);
            let input = &mut all[position];
            input.job = schedule.and_then(|it| self.newest_run(it));
            input.name = schedule.map(|it| it.spec.name.clone());
            input.follows_schedule = true;
        }
        all
    }
}
