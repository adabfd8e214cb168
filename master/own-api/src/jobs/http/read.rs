//! Requests that only read jobs.

use std::num::NonZeroUsize;

use caprock_jobs::view::{Detail, Filter, State, Summary};
use caprock_jobs::{Index, JobId};
use caprock_model::AgentId;
use http::header::IF_NONE_MATCH;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{JobName, Request, not_ready, rejected};
use crate::api::{self, Answer, Json, Path, Query, Tagged};
use crate::jobs::limits;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ListQuery {
    /// Includes finished jobs.
    all: bool,
    /// The job has one of these states.
    #[schemars(with = "Vec<State>")]
    state: Vec<String>,
    /// The job has this name.
    name: Option<String>,
    /// The job has this user.
    user: Option<String>,
    /// This principal has submitted the job's current definition, itself or through its jobs.
    submitter: Option<String>,
    /// Omits the batch jobs of other submitters.
    own: bool,
    /// Omits all jobs of other submitters, including their services and schedules.
    mine: bool,
    /// The job has each of these labels: `KEY=VALUE` or `KEY`.
    label: Vec<String>,
    /// The size of a page. Only the last page is shorter.
    limit: Option<NonZeroUsize>,
    /// The ID of the last job of the previous page.
    after: Option<JobId>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ShowQuery {
    /// The maximum number of a batch job's `runs`, of which failed and running ones are preferred.
    runs: Option<usize>,
    /// Limits a batch job's `runs` to the task with this index instead.
    index: Option<Index>,
}

impl Request {
    pub async fn list(self, Query(query): Query<ListQuery>) -> Answer<Tagged<Vec<Summary>>> {
        let states = query.state.iter().flat_map(|list| list.split(','));
        let states = states.map(|it| api::parse_parameter("state", it));
        let filter = Filter {
            all: query.all,
            states: states.collect::<Answer<_>>()?,
            name: query.name,
            user: query.user,
            submitter: query.submitter,
            own: query.own,
            mine: query.mine,
            labels: query.label,
            after: query.after,
            limit: query.limit,
        };
        let selection = self.selection.clone();
        let jobs = (self.master.jobs).view_as(&self.caller, self.last_known(), move |jobs| {
            Json::of(&jobs.select(&filter, |team| selection.lists(team)))
        });
        Ok(Tagged {
            json: jobs.await.ok_or_else(not_ready)?,
            tagged_part: None,
            revision: None,
        })
    }

    fn add_hostnames(&self, detail: &mut Detail) {
        let registry = self.master.published.registry();
        let replaced = detail.runs.iter().filter_map(|run| run.replaces.as_deref());
        let tasks = detail.runs.iter().chain(replaced);
        let agents = tasks.filter_map(|task| task.agent.as_ref());
        for agent in agents.chain(detail.timeline.iter().map(|it| &it.agent)) {
            if let Some(known) = registry.agent(&AgentId::from(agent.id.as_str())) {
                let hostname = known.info.hostname.clone();
                detail.hostnames.insert(agent.id.clone(), hostname);
            }
        }
    }

    /// The runner keeps the address that an agent had at the launch, which may have changed since.
    fn update_addresses(&self, detail: &mut Detail) {
        let registry = self.master.published.registry();
        for run in &mut detail.runs {
            let replaced = run.replaces.as_mut().and_then(|it| it.agent.as_mut());
            for agent in run.agent.iter_mut().chain(replaced) {
                if let Some(known) = registry.agent(&AgentId::from(agent.id.as_str())) {
                    agent.address = known.address.to_string();
                }
            }
        }
    }

    pub async fn show(
        self,
        Path(JobName { job }): Path<JobName>,
        Query(ShowQuery { runs, index }): Query<ShowQuery>,
    ) -> Answer<Tagged<Detail>> {
        let name = self.qualify(job);
        // The outlook changes with other jobs, and is expensive. Without it in the tag, thousands
        // of clients can wait for their own jobs without waking each other.
        let is_waiting = self.parts.headers.contains_key(IF_NONE_MATCH);
        let read = (self.master.jobs).show_as(&self.caller, self.last_known(), name, move |job| {
            let detail = match index {
                Some(_) => job.detail_of(index)?,
                None => job.excerpt(runs)?,
            };
            let summary = (!is_waiting).then(|| job.with_outlook(detail.summary.clone()));
            Ok((detail, summary.filter(|it| it.position.is_some())))
        });
        let read = read.await.ok_or_else(not_ready)?;
        let (mut detail, with_outlook) = read.map_err(|it| rejected(&it))?;
        limits::annotate(&self.master, &mut detail);
        self.add_hostnames(&mut detail);
        self.update_addresses(&mut detail);
        let tagged_part = with_outlook.map(|summary| {
            let without = Json::of(&detail);
            detail.summary = summary;
            without
        });
        Ok(Tagged {
            json: Json::of(&detail),
            tagged_part,
            revision: detail.revision,
        })
    }
}
