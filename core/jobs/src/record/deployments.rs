//! The stored form of a job's deployments. They were added in log revision 8.

use serde::{Deserialize, Serialize};

use super::{Stored, is_default};
use crate::deployment::{
    Deployment, DeploymentId, DeploymentRequest, DeploymentState, Entry, Membership, Predecessor,
};
use crate::ids::JobId;

#[derive(Debug, Serialize, Deserialize)]
pub struct DeploymentRecord {
    number: u32,
    request: DeploymentRequest,
    state: DeploymentState,
    #[serde(default, skip_serializing_if = "is_default")]
    version: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    key: String,
    /// The job and the deployment of the submission's first service, and the position of this one.
    #[serde(default, skip_serializing_if = "is_default")]
    member: Option<(JobId, u32, usize)>,
    /// Added in log revision 9.
    #[serde(default, skip_serializing_if = "is_default")]
    author: Option<String>,
    /// Added in log revision 9: the fields of a [`Predecessor`].
    #[serde(default, skip_serializing_if = "is_default")]
    previous: Option<(u32, u32, bool)>,
}

impl Stored for Entry {
    type Record = DeploymentRecord;

    fn to_record(&self) -> DeploymentRecord {
        let deployment = self.deployment.clone();
        DeploymentRecord {
            number: deployment.number,
            request: deployment.request,
            state: deployment.state,
            version: deployment.version,
            reason: deployment.reason,
            author: deployment.author,
            previous: (deployment.previous).map(|it| (it.version, it.count, it.had_other_routes)),
            key: self.key.clone(),
            member: (self.membership).map(|it| (it.first.job, it.first.number, it.position)),
        }
    }

    fn from_record(record: DeploymentRecord) -> Self {
        Self {
            deployment: Deployment {
                number: record.number,
                request: record.request,
                state: record.state,
                version: record.version,
                reason: record.reason,
                author: record.author,
                previous: record
                    .previous
                    .map(|(version, count, had_other_routes)| Predecessor {
                        version,
                        count,
                        had_other_routes,
                    }),
            },
            key: record.key,
            membership: record.member.map(|(job, number, position)| Membership {
                first: DeploymentId { job, number },
                position,
            }),
        }
    }
}
