//! Requests that only read jobs.

use caprock_auth::acl;
use caprock_auth::policy::Denied;
use caprock_http::Reply;
use caprock_jobs::view::Filter;
use caprock_jobs::{JobId, Jobs, Spec};
use caprock_master_api::headers::WAIT;

use super::parameters::{Parameters, word};
use super::{Answered, Request, encode, refused, tags};
use crate::access::owners;
use crate::jobs::limits;

const LIST_PARAMETERS: &[&str] = &[
    "all", "state", "name", "user", "label", "limit", "after", WAIT,
];

impl Request<'_> {
    pub(super) async fn list(&self) -> Answered {
        let parameters = Parameters::of(self.parts, LIST_PARAMETERS)?;
        parameters.number::<u64>(WAIT)?;
        let states = parameters.all("state").flat_map(|list| list.split(','));
        let states = states
            .map(|it| word("state", it))
            .collect::<Result<_, _>>()?;
        let filter = Filter {
            all: parameters.flag("all")?,
            states,
            name: parameters.text("name")?,
            user: parameters.text("user")?,
            labels: parameters.all("label").map(str::to_owned).collect(),
            after: parameters.number("after")?,
            limit: parameters.number("limit")?,
        };
        let (access, selection) = (self.access(), self.selection.clone());
        let is_visible = move |spec: &Spec| {
            selection.lists(spec.team()) && access.may_see(owners::of_spec(spec))
        };
        let jobs = self
            .ask(move |jobs, _| jobs.select(&filter, is_visible))
            .await?;
        Ok(tags::tagged(&self.parts.headers, None, encode(&jobs)))
    }

    pub(super) async fn show(&self, name: String) -> Answered {
        Parameters::of(self.parts, &[WAIT])?.number::<u64>(WAIT)?;
        let detail = self.view(name, |jobs, id| jobs.detail(&id.to_string()));
        let mut detail = detail.await?.map_err(|refusal| refused(&refusal))?;
        limits::annotate(self.master, &mut detail);
        let revision = detail.revision.as_deref();
        Ok(tags::tagged(&self.parts.headers, revision, encode(&detail)))
    }

    /// Finds a job, and reads it if the caller may see it.
    pub(super) async fn view<T: Send + 'static>(
        &self,
        name: String,
        read: impl FnOnce(&Jobs, JobId) -> T + Send + 'static,
    ) -> Result<T, Box<Reply>> {
        let (access, name) = (self.access(), self.qualify(name, acl::Action::ViewTasks)?);
        let principal = self.principal.clone();
        let viewed = self.ask(move |jobs, _| -> Result<T, Box<Reply>> {
            let id = access.find(jobs, &name).map_err(|it| refused(&it))?;
            let owner = jobs.spec(id).map(owners::of_spec);
            match owner.filter(|owner| !access.may_see(*owner)) {
                None => Ok(read(jobs, id)),
                Some(owner) => {
                    Err(
                        Denied::in_team(principal.as_deref(), acl::Action::ViewTasks, owner.team)
                            .into(),
                    )
                }
            }
        });
        viewed.await?
    }
}
