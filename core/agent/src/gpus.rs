//! Decides which GPUs the agent offers, and how a task addresses them. The shell supplies the
//! facts.
//!
//! Reading order: `policy` derives from the flags what is offered, `devices` combines the facts
//! into an [`Inventory`], `grant` gives devices to a task, and `meter` adds up what it uses.

mod devices;
mod grant;
mod meter;
mod policy;
#[cfg(test)]
mod tests;

use caprock_model::log_line::LogLine;
use caprock_model::{Name, ResourceError, Resources};
use caprock_proto::mesos::v1::Attribute;

use crate::agent::Agent;
use crate::view::Phase;

pub use devices::{Card, Device, Inventory, Listed, Machine, Unit};
pub use grant::{Grant, VISIBLE_DEVICES};
pub use meter::{Meter, Sample, Usage};
pub use policy::{Origin, Policy, Source};

/// The part of the agent's description that follows from its GPUs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Offer {
    /// The `gpus` resource, or `None` if `--resources` states it.
    pub resources: Option<Resources>,
    pub attributes: Vec<Attribute>,
}

impl Agent {
    /// Registers again with other GPUs. Tasks and reservations stay, as they do in a restart.
    pub(crate) fn gpus_found(&mut self, offer: Offer) {
        if matches!(self.phase, Phase::Starting | Phase::Ended) {
            return;
        }
        if let Some(gpus) = &offer.resources
            && let Err(error) = self.replace_gpus(gpus)
        {
            return self.log(LogLine::warn("cannot offer the GPUs that were found").detail(error));
        }
        self.config.detected_attributes = offer.attributes;
        self.keep_info();
        self.review_reservations();
        self.report_description();
    }

    fn replace_gpus(&mut self, gpus: &Resources) -> Result<(), ResourceError> {
        let before = Resources::from_protos(&self.config.info.resources)?;
        let after = before.filter(|it| *it.name() != Name::Gpus) + gpus;
        self.config.info.resources = after.to_protos();
        let earlier = self.total.clone();
        self.carry_over(&earlier)
    }
}
