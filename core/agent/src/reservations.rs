//! Keeps reservations and volumes when the agent's resources or its ID change. They belong to the
//! work directory, which holds the data.

use caprock_model::operation::{Conversion, lasting_conversion};
use caprock_model::{ResourceError, Resources};

use crate::agent::Agent;
use crate::conditions::Kind;

impl Agent {
    /// Applies the reservations and volumes in an earlier total to the configured resources. They
    /// are kept even if they no longer fit.
    pub(crate) fn carry_over(&mut self, earlier: &Resources) -> Result<(), ResourceError> {
        let (configured, lasting) = self.configured_and_lasting(earlier)?;
        self.total = configured - &lasting.consumed + &lasting.converted;
        Ok(())
    }

    /// Returns whether the agent has a dynamic reservation or a persistent volume.
    pub(crate) fn has_reservations(&self) -> bool {
        lasting_conversion(&self.total).is_ok_and(|lasting| !lasting.converted.is_empty())
    }

    /// Takes the agent out of service while its reservations exceed its resources.
    pub(crate) fn review_reservations(&mut self) {
        let missing = self.configured_and_lasting(&self.total);
        let missing = missing.map(|(configured, lasting)| lasting.consumed - &configured);
        let message = missing.ok().filter(|it| !it.is_empty()).map(|missing| {
            format!(
                "its reservations need {missing} more than it has: restore those resources, or \
                 release reservations with 'caprock reservation delete'"
            )
        });
        self.health.conditions.set(Kind::ResourcesMissing, message);
        self.review_health();
    }

    fn configured_and_lasting(
        &self,
        total: &Resources,
    ) -> Result<(Resources, Conversion), ResourceError> {
        let configured = Resources::from_protos(&self.config.info.resources)?;
        Ok((configured, lasting_conversion(total)?))
    }
}
