//! One entry of a resource collection: a named amount, with the metadata that distinguishes it from
//! other amounts of the same name.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use caprock_proto::mesos::v1::{self, resource::disk_info::source};

use super::reservation::sorted_labels;
use super::{Amount, Name, Reservation, ReservationKind, Scalar};
use crate::job_task::JobVolumeId;
use crate::role::{Role, is_within};

/// One entry. Names, roles and reservation stacks are shared, so a clone only increments a few
/// reference counts.
#[derive(Clone, Debug)]
pub struct Resource {
    pub(super) name: Name,
    pub(super) amount: Amount,
    pub(super) allocation: Option<Role>,
    /// The reservation stack, or `None` if it is empty.
    pub(super) reservations: Option<Arc<[Reservation]>>,
    pub(super) disk: Option<Arc<v1::resource::DiskInfo>>,
    pub(super) provider: Option<Arc<str>>,
    pub(super) revocable: bool,
    pub(super) shared: bool,
    /// The number of copies of a shared resource, or 1 for others.
    pub(super) copies: u32,
}

impl Resource {
    /// Creates an unreserved, unallocated amount.
    pub fn plain(name: impl Into<Name>, amount: Amount) -> Self {
        Self {
            name: name.into(),
            amount,
            allocation: None,
            reservations: None,
            disk: None,
            provider: None,
            revocable: false,
            shared: false,
            copies: 1,
        }
    }

    /// Returns the resource's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Returns the resource's amount.
    pub fn amount(&self) -> &Amount {
        &self.amount
    }

    /// Returns the amount if the resource is a scalar.
    pub fn scalar(&self) -> Option<Scalar> {
        match self.amount {
            Amount::Scalar(scalar) => Some(scalar),
            Amount::Ranges(_) | Amount::Set(_) => None,
        }
    }

    /// Returns the role that the resource is offered or allocated to.
    pub fn allocation(&self) -> Option<&Role> {
        self.allocation.as_ref()
    }

    /// Returns the stack of reservations, which is empty for an unreserved resource.
    pub fn reservations(&self) -> &[Reservation] {
        self.reservations.as_deref().unwrap_or_default()
    }

    /// Returns the role for which the resource is reserved.
    pub fn reservation_role(&self) -> Option<&Role> {
        self.reservations()
            .last()
            .map(|reservation| &reservation.role)
    }

    /// Returns whether the resource is unreserved.
    pub fn is_unreserved(&self) -> bool {
        self.reservations.is_none()
    }

    /// Returns whether the last reservation was made at run time.
    pub fn is_dynamically_reserved(&self) -> bool {
        let last = self.reservations().last();
        last.is_some_and(|reservation| reservation.kind == ReservationKind::Dynamic)
    }

    /// Returns whether there is more than one reservation.
    pub fn is_refined(&self) -> bool {
        self.reservations().len() > 1
    }

    /// Returns whether the resource may be offered to this role: it is unreserved, or reserved for
    /// the role or an ancestor.
    pub fn is_available_to(&self, role: &str) -> bool {
        self.reservation_role()
            .is_none_or(|reserved| is_within(role, reserved))
    }

    /// Returns whether the resource counts against the quota of its allocation role. A reserved
    /// resource instead counts for its reservation role, whether or not it is used.
    pub fn counts_against_quota(&self) -> bool {
        self.is_unreserved() && !self.revocable && self.scalar().is_some()
    }

    /// Returns the resource's disk or volume information.
    pub fn disk(&self) -> Option<&v1::resource::DiskInfo> {
        self.disk.as_deref()
    }

    /// Returns the persistence ID if the resource is a persistent volume.
    pub fn persistence_id(&self) -> Option<&str> {
        let persistence = self.disk.as_ref()?.persistence.as_ref()?;
        Some(&persistence.id)
    }

    /// Returns whether the resource is a persistent volume.
    pub fn is_persistent_volume(&self) -> bool {
        self.persistence_id().is_some()
    }

    /// Returns whether the resource is the persistent volume of a service. Ask an agent's resources
    /// and not those of a request: the creator's principal counts here, but not in comparisons.
    pub fn is_job_volume(&self) -> bool {
        let persistence = self.disk().and_then(|disk| disk.persistence.as_ref());
        persistence.is_some_and(|it| it.principal.is_none() && JobVolumeId::parse(&it.id).is_some())
    }

    /// Returns whether the resource may be revoked at any time.
    pub fn is_revocable(&self) -> bool {
        self.revocable
    }

    pub(crate) fn into_revocable(self) -> Self {
        Self {
            revocable: true,
            ..self
        }
    }

    /// Returns whether several tasks may use the resource concurrently.
    pub fn is_shared(&self) -> bool {
        self.shared
    }

    /// Returns whether both are the same shared volume, ignoring allocation and copy count.
    pub fn is_same_volume(&self, other: &Self) -> bool {
        self.shared
            && other.shared
            && self
                .with_allocation(None)
                .compare_slot(&other.with_allocation(None))
                == Ordering::Equal
    }

    /// Returns whether both are the same shared volume, offered or allocated to the same role.
    pub fn is_same_copy(&self, other: &Self) -> bool {
        self.shared && self.compare_slot(other) == Ordering::Equal
    }

    /// Returns the number of copies of a shared resource, or 1 for any other resource.
    pub fn copies(&self) -> u32 {
        self.copies
    }

    /// Returns the resource's provider, or `None` if the agent itself provides it.
    pub fn provider(&self) -> Option<&str> {
        self.provider.as_deref()
    }

    /// Returns whether the resource can only be used as a whole, like volumes and disks that are
    /// devices.
    pub fn is_indivisible(&self) -> bool {
        let Some(disk) = &self.disk else { return false };
        let Some(source) = &disk.source else {
            return disk.persistence.is_some();
        };
        disk.persistence.is_some()
            || match source.r#type() {
                source::Type::Mount | source::Type::Block => true,
                source::Type::Raw => source.id.is_some(),
                source::Type::Path | source::Type::Unknown => false,
            }
    }

    /// Returns whether the amount is empty.
    pub fn is_empty(&self) -> bool {
        self.copies == 0 || self.amount.is_empty()
    }

    /// Returns a copy with a different amount.
    pub fn with_amount(&self, amount: Amount) -> Self {
        Self {
            amount,
            ..self.clone()
        }
    }

    /// Returns a copy with a different allocation role.
    pub fn with_allocation(&self, role: Option<&Role>) -> Self {
        Self {
            allocation: role.cloned(),
            ..self.clone()
        }
    }

    /// Returns a copy with a different reservation stack.
    pub fn with_reservations(&self, reservations: &[Reservation]) -> Self {
        let reservations = (!reservations.is_empty()).then(|| reservations.into());
        Self {
            reservations,
            ..self.clone()
        }
    }

    /// Orders entries by everything but their amount. Equal entries are merged, or stored side by
    /// side if they are indivisible.
    pub(super) fn compare_slot(&self, other: &Self) -> Ordering {
        self.name
            .cmp(&other.name)
            .then_with(|| self.amount.compare_kinds(&other.amount))
            .then_with(|| self.compare_stacks(other))
            .then_with(|| self.allocation.cmp(&other.allocation))
            .then_with(|| self.revocable.cmp(&other.revocable))
            .then_with(|| self.provider.cmp(&other.provider))
            .then_with(|| self.shared.cmp(&other.shared))
            .then_with(|| self.compare_disks(other))
            .then_with(|| {
                if self.shared || self.is_indivisible() {
                    self.amount.cmp(&other.amount)
                } else {
                    Ordering::Equal
                }
            })
    }

    fn compare_stacks(&self, other: &Self) -> Ordering {
        match (&self.reservations, &other.reservations) {
            (Some(left), Some(right)) if Arc::ptr_eq(left, right) => Ordering::Equal,
            (left, right) => left.cmp(right),
        }
    }

    /// Compares disks, ignoring `volume`, which describes how a disk is used and not which one it
    /// is.
    fn compare_disks(&self, other: &Self) -> Ordering {
        match (&self.disk, &other.disk) {
            (None, None) => Ordering::Equal,
            (Some(left), Some(right)) if Arc::ptr_eq(left, right) => Ordering::Equal,
            (left, right) => left
                .as_deref()
                .map(DiskKey::of)
                .cmp(&right.as_deref().map(DiskKey::of)),
        }
    }

    /// Returns whether an equal entry is merged into this one instead of being stored beside it.
    pub(super) fn merges(&self) -> bool {
        self.shared || !self.is_indivisible()
    }
}

/// The fields that identify a disk.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DiskKey<'a> {
    persistence_id: Option<&'a str>,
    source: Option<SourceKey<'a>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SourceKey<'a> {
    kind: i32,
    path: Option<Option<&'a str>>,
    mount: Option<Option<&'a str>>,
    vendor: Option<&'a str>,
    id: Option<&'a str>,
    metadata: Vec<(String, Option<String>)>,
    profile: Option<&'a str>,
}

impl<'a> DiskKey<'a> {
    fn of(disk: &'a v1::resource::DiskInfo) -> Self {
        let source = disk.source.as_ref().map(|source| SourceKey {
            kind: source.r#type,
            path: source.path.as_ref().map(|path| path.root.as_deref()),
            mount: source.mount.as_ref().map(|mount| mount.root.as_deref()),
            vendor: source.vendor.as_deref(),
            id: source.id.as_deref(),
            metadata: sorted_labels(source.metadata.as_ref()),
            profile: source.profile.as_deref(),
        });
        let persistence = disk.persistence.as_ref();
        Self {
            persistence_id: persistence.map(|persistence| persistence.id.as_str()),
            source,
        }
    }
}

impl PartialEq for Resource {
    fn eq(&self, other: &Self) -> bool {
        self.compare_slot(other) == Ordering::Equal
            && self.amount == other.amount
            && self.copies == other.copies
    }
}

impl Eq for Resource {}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)?;
        if let Some(role) = &self.allocation {
            write!(f, "(allocated: {role})")?;
        }
        if !self.is_unreserved() {
            let stack: Vec<_> = self
                .reservations()
                .iter()
                .map(ToString::to_string)
                .collect();
            write!(f, "(reservations: [{}])", stack.join(","))?;
        }
        if let Some(disk) = &self.disk {
            write!(f, "[{}]", DiskText(disk))?;
        }
        if self.revocable {
            f.write_str("{REV}")?;
        }
        if self.shared {
            f.write_str("<SHARED>")?;
        }
        write!(f, ":{}", self.amount)?;
        if self.shared {
            write!(f, "<{}>", self.copies)?;
        }
        Ok(())
    }
}

struct DiskText<'a>(&'a v1::resource::DiskInfo);

impl fmt::Display for DiskText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(source) = &self.0.source {
            let root = match source.r#type() {
                source::Type::Path => source.path.as_ref().and_then(|path| path.root.as_deref()),
                source::Type::Mount => source
                    .mount
                    .as_ref()
                    .and_then(|mount| mount.root.as_deref()),
                source::Type::Block | source::Type::Raw | source::Type::Unknown => None,
            };
            f.write_str(source.r#type().as_str_name())?;
            if let Some(root) = root {
                write!(f, ":{root}")?;
            }
        }
        if let Some(persistence) = &self.0.persistence {
            let comma = if self.0.source.is_some() { "," } else { "" };
            write!(f, "{comma}{}", persistence.id)?;
        }
        if let Some(volume) = &self.0.volume {
            f.write_str(":")?;
            if let Some(host_path) = &volume.host_path {
                write!(f, "{host_path}:")?;
            }
            f.write_str(&volume.container_path)?;
        }
        Ok(())
    }
}
