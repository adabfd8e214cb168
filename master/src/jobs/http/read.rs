//! Requests that only read jobs.

use caprock_auth::acl;
use caprock_auth::policy::Denied;
use caprock_http::query;

use super::{Answered, Request, refused};
use crate::acl::owners;
use crate::jobs::limits;

impl Request<'_> {
    pub(super) async fn list(&self) -> Answered {
        let parameters = query::parse(self.parts.uri.query().unwrap_or_default());
        let all = parameters.contains_key("all");
        let mut jobs = self.ask(move |jobs, _| jobs.list(all)).await?;
        let access = self.access();
        jobs.retain(|it| {
            self.selection.lists(it.team.as_deref()) && access.may_see(owners::of_job(it))
        });
        Ok(self.json(&jobs))
    }

    pub(super) async fn show(&self, name: String) -> Answered {
        let (access, name) = (self.access(), self.qualify(name, acl::Action::ViewTasks)?);
        let detail = self.ask(move |jobs, _| jobs.detail(&access.find(jobs, &name)?.to_string()));
        let mut detail = detail.await?.map_err(|refusal| refused(&refusal))?;
        limits::annotate(self.master, &mut detail);
        let (owner, principal) = (owners::of_job(&detail.summary), self.principal.as_deref());
        match self.access().may_see(owner) {
            true => Ok(self.json(&detail)),
            false => Err(Denied::in_team(principal, acl::Action::ViewTasks, owner.team).into()),
        }
    }
}
