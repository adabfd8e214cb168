//! Requests that change an existing job: cancellation and actions.

use caprock_job_runner::Action;
use caprock_jobs::JobId;
use caprock_jobs::api::{Affected, Amendment, Cancelled, Cleaned, Detach, Move, Rollback, Scale};

use super::{Request, Target, parse};
use crate::api::{Answer, Body, Json, OptionalBody};
use crate::jobs::actions::Audited;

type Acted = Answer<Json<Affected>>;

impl Request {
    pub async fn cancel(self, Target { job, precondition }: Target) -> Answer<Json<Cancelled>> {
        let by_name = job.parse::<JobId>().is_err();
        let id = self.job_to_change(job).await?;
        self.change(move |jobs, now| {
            let answer = jobs.cancel(now, id, by_name, &precondition)?;
            let done =
                (answer.already_finished.is_none()).then(|| Audited::job("cancelled", id, ""));
            Ok((Vec::from_iter(done), answer))
        })
        .await
    }

    pub async fn clean(self, Target { job, precondition }: Target) -> Answer<Json<Cleaned>> {
        let id = self.job_to_change(job).await?;
        self.change(move |jobs, now| {
            let answer = jobs.clean(now, id, &precondition)?;
            Ok((vec![Audited::job("cleaned", id, "")], answer))
        })
        .await
    }

    pub async fn scale(self, target: Target, body: Body<Scale>) -> Acted {
        let action = parse("scale", body).map(|it| Action::Scale(it.count));
        self.act(target, action).await
    }

    pub async fn rollback(self, target: Target, body: OptionalBody<Rollback>) -> Acted {
        let action = parse("rollback", body).map(|it| Action::Rollback(it.version));
        self.act(target, action).await
    }

    pub async fn detach(self, target: Target, body: Body<Detach>) -> Acted {
        let action = parse("detach", body).map(|it| Action::Detach(it.index));
        self.act(target, action).await
    }

    pub async fn restart(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Restart)).await
    }

    pub async fn promote(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Promote)).await
    }

    pub async fn run(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Run)).await
    }

    pub async fn pause(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Pause)).await
    }

    pub async fn resume(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Resume)).await
    }

    pub async fn hold(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Hold)).await
    }

    pub async fn release(self, target: Target) -> Acted {
        self.act(target, Ok(Action::Release)).await
    }

    pub async fn update(self, target: Target, body: Body<Amendment>) -> Acted {
        let action = parse("update", body).map(Action::Update);
        self.act(target, action).await
    }

    pub async fn move_to(self, Target { job, precondition }: Target, body: Body<Move>) -> Acted {
        let Move { team } = match parse("move", body) {
            Ok(body) => body,
            // The caller is authorized before an invalid body is reported.
            Err(invalid) => return self.job_to_change(job).await.and(Err(invalid)),
        };
        let (name, target) = (self.qualify(job), team.clone());
        let id = (self.ask(move |jobs, _| jobs.find_to_move(&name, &target))).await?;
        self.change(move |jobs, now| {
            let answer = jobs.move_to(now, (id, &team), &precondition)?;
            Ok((
                vec![Audited::job("moved", id, &format!(" to {team}"))],
                answer,
            ))
        })
        .await
    }

    /// Carries out an action. The caller is authorized before an invalid body is reported.
    async fn act(&self, Target { job, precondition }: Target, action: Answer<Action>) -> Acted {
        let edit = self.edit(precondition);
        let id = self.job_to_change(job).await?;
        let action = action?;
        self.change(move |jobs, now| {
            let answer = jobs.act(now, id, action, &edit)?;
            Ok((vec![Audited::action(action, id)], answer))
        })
        .await
    }

    /// Finds a job that the caller may change. The change then uses the ID, because another job may
    /// take the name in the meantime.
    pub(super) async fn job_to_change(&self, name: String) -> Answer<JobId> {
        let name = self.qualify(name);
        self.ask(move |jobs, _| jobs.find_to_change(&name)).await
    }
}
