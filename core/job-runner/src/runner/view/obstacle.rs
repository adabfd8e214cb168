//! Shows what is in the way of a waiting job, as far as the reader may know it.

use caprock_jobs::view::{Obstacle, ObstacleKind};

use crate::runner::{Explainer, Obstacle as Found};

pub(super) fn visible_obstacle(obstacle: Found, explainer: &Explainer<'_>) -> Obstacle {
    let (kind, job, role, agent) = match obstacle {
        Found::Ahead(id) => (ObstacleKind::WaitingJob, Some(id), None, None),
        Found::Running(id) => (ObstacleKind::RunningJob, Some(id), None, None),
        Found::Limit(role) => (ObstacleKind::Limit, None, Some(role), None),
        Found::Guarantee(role) => (ObstacleKind::Guarantee, None, Some(role), None),
        Found::Maintenance(agent) => (ObstacleKind::Maintenance, None, None, Some(agent)),
        Found::Frameworks => (ObstacleKind::Frameworks, None, None, None),
    };
    let role = role.filter(|role| explainer.may_name_role(role));
    Obstacle {
        kind,
        job: job.filter(|id| explainer.may_name_job(*id)),
        role: role.map(|role| role.to_string()),
        agent,
    }
}
