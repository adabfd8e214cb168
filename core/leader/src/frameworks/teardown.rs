//! The TEARDOWN call, which removes a framework and kills its tasks.

use crate::call::Admitted;
use crate::context::StepContext;
use crate::state::LeaderState;

impl LeaderState {
    pub(crate) fn teardown(&mut self, cx: &mut StepContext<'_>, admitted: &Admitted<'_>) {
        let id = &admitted.framework.id;
        self.propose_teardown(cx, admitted.request, id, admitted.principal.clone());
    }
}
