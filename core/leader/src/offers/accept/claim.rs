//! Launches a claim that was granted, in the same way as an ACCEPT of exactly these resources.

use caprock_model::Resources;

use super::Accepted;
use super::offers_check::Basis;
use super::pending::PendingAccept;
use super::repeat::Todo;
use crate::call::Admitted;
use crate::claims::ResourceClaim;
use crate::context::StepContext;
use crate::offers::handler::OfferHandler;

impl OfferHandler<'_> {
    pub(crate) fn launch_claim(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        claim: ResourceClaim,
    ) {
        let (framework, registry) = (admitted.framework, cx.registry);
        let mut pending = PendingAccept {
            is_claim: true,
            ..PendingAccept::new(&framework.id)
        };
        let mut by_agent = Vec::new();
        for (id, share) in claim.shares {
            let agent = registry.agent(&id);
            let agent = agent.expect("a claim is granted only on agents of the registry");
            let accepted = Accepted {
                basis: Basis {
                    agent: id.clone(),
                    role: claim.role.clone(),
                    resources: share.resources.allocated_to(&claim.role),
                    previous: Resources::new(),
                    lapsed: false,
                },
                todo: Todo::new(cx, framework, None, share.operations, &mut pending.rejected),
                filters: None,
            };
            by_agent.push((
                id,
                self.plan_steps(cx, admitted, agent, accepted, &mut pending),
            ));
        }
        self.propose_all(cx, admitted, by_agent, pending);
    }
}
