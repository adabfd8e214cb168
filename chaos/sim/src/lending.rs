//! Worlds in which agents lend resources, and a guarantee keeps some of them idle.

use caprock_jobs::spec::Megabytes;
use caprock_model::{DurationMs, Quantities};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::{Offer, Resource};

use crate::case::Case;
use crate::jobs::Request;
use crate::operator::Operation;
use crate::rng::Rng;
use crate::world::World;

/// The role that has the guarantee.
pub const OWNER: &str = "a";
/// The number of the framework that always borrows.
pub const BORROWER: usize = 1;

/// Adds the guarantee to some of the cases without services, and lets their jobs compete for it.
pub fn plan(case: &mut Case, rng: &mut Rng) {
    let first = case.job_requests.first();
    case.lends = first.is_none_or(|it| matches!(it.what, Request::SetPolicy(_))) && rng.chance(40);
    if !case.lends {
        return;
    }
    case.frameworks = (0..case.frameworks.len().max(2)).collect();
    let agents = case.agents as u64;
    let guarantee = Operation::SetGuarantee {
        cpus: agents * (2 + rng.below(3)),
        mem: agents * (300 + rng.below(700)),
    };
    // There may be no leader at the first attempt.
    for at in [
        3 * case.pace.tick(),
        rng.between(4 * case.pace.tick(), case.trouble / 4),
    ] {
        case.add_operation(at, guarantee);
    }
    for request in &mut case.job_requests {
        let Request::Submit(specs) = &mut request.what else {
            continue;
        };
        for spec in specs {
            spec.role = rng.chance(40).then(|| OWNER.to_owned());
            spec.mem = Megabytes(if spec.gang { 120.0 } else { 350.0 });
        }
    }
}

/// Makes those of a task's resources revocable that an offer has in that form. A task of the owner
/// may instead take most offered CPUs, without which evictions would be rare.
pub fn fit_to_offer(resources: &mut [Resource], offer: &Offer, rng: &mut Rng) {
    let role = offer.allocation_info.as_ref().map(|it| it.role());
    let (reclaims, borrows) = (role == Some(OWNER) && rng.chance(70), rng.chance(90));
    for resource in resources {
        let mut offered = offer.resources.iter().filter(|it| it.name == resource.name);
        if reclaims && resource.name == "cpus" {
            let plain = offered.find(|it| it.revocable.is_none() && it.reservations.is_empty());
            if let (Some(amount), Some(all)) =
                (&mut resource.scalar, plain.and_then(|it| it.scalar))
            {
                // What remains lets some borrowers stay.
                amount.value = amount.value.max(all.value - [0.0, 0.2, 0.6][rng.index(3)]);
            }
        } else if borrows && !reclaims {
            resource.revocable = offered.find_map(|it| it.revocable);
        }
    }
}

impl World {
    /// Usually makes the owner and the first borrower respond to all offers, because held offers
    /// are not lent. Returns false if the framework is to act at random.
    pub(crate) fn borrow_or_reclaim(&mut self, number: usize) -> bool {
        if !self.case.lends || number > BORROWER || self.rngs.frameworks.chance(15) {
            return false;
        }
        while let Some((_, offer)) = self.frameworks[number].offers.first_key_value() {
            let mut cpus = offer.resources.iter().filter(|it| it.name == "cpus");
            let is_wanted = match number {
                BORROWER => cpus.any(|it| it.revocable.is_some()),
                _ => self.rngs.frameworks.chance(30),
            };
            match is_wanted {
                true => self.use_offers(number),
                false => self.decline_for(number, &[2.0, 5.0]),
            }
        }
        true
    }

    /// Lets most agents lend. The first framework has the guarantee, and most others borrow.
    pub(crate) fn with_lending(mut self) -> Self {
        if !self.case.lends {
            return self;
        }
        let mut rng = Rng::new(self.case.seed, 51);
        for host in &mut self.agents {
            host.config.lending.lends_idle = rng.chance(85);
            host.config.max_eviction_grace_period = DurationMs(4 * self.case.pace.tick());
            if rng.chance(25) {
                host.config.lending.oversubscribed = Quantities::parse("cpus:0.5").expect("valid");
            }
        }
        for (number, framework) in self.frameworks.iter_mut().enumerate() {
            let info = &mut framework.info;
            let mut kinds = Vec::new();
            if number <= BORROWER {
                kinds.extend(info.roles.is_empty().then_some(capability::Type::MultiRole));
                info.roles = vec![[OWNER, "b"][number].to_owned()];
            }
            if number == BORROWER || (number > BORROWER && rng.chance(70)) {
                kinds.push(capability::Type::RevocableResources);
            }
            let kinds = kinds.into_iter().map(|it| Some(it as i32));
            info.capabilities
                .extend(kinds.map(|r#type| Capability { r#type }));
        }
        self
    }
}
