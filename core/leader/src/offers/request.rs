//! The REQUEST call. It is accepted and ignored, as in Mesos' built-in allocator.

use crate::call::Admitted;
use crate::context::StepContext;
use crate::offers::handler::OfferHandler;

impl OfferHandler<'_> {
    pub(crate) fn request(&mut self, cx: &mut StepContext<'_>, admitted: &Admitted<'_>) {
        cx.accepted(admitted.request);
    }
}
