//! Reservations, which form a stack in which each role is a subrole of the previous one.

use std::fmt;
use std::sync::Arc;

use caprock_proto::mesos::v1::{self, resource};
use resource::reservation_info::Type;

use crate::role::Role;

/// Whether a reservation is static or dynamic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReservationKind {
    /// Configured at the agent.
    Static,
    /// Made at run time by a framework or an operator.
    Dynamic,
}

/// One element of the stack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reservation {
    /// The role that the resources are reserved for.
    pub role: Role,
    /// Whether the reservation can be undone at run time.
    pub kind: ReservationKind,
    /// The principal that made the reservation.
    pub principal: Option<Arc<str>>,
    /// Labels in order; two reservations with different labels do not merge.
    pub labels: Vec<(String, Option<String>)>,
}

impl Reservation {
    /// Creates a static reservation.
    pub fn fixed(role: impl Into<Role>) -> Self {
        let kind = ReservationKind::Static;
        Self {
            role: role.into(),
            kind,
            principal: None,
            labels: Vec::new(),
        }
    }

    /// Creates a dynamic reservation.
    pub fn dynamic(role: impl Into<Role>, principal: Option<&str>) -> Self {
        let kind = ReservationKind::Dynamic;
        let principal = principal.map(Arc::from);
        Self {
            role: role.into(),
            kind,
            principal,
            labels: Vec::new(),
        }
    }

    /// Builds a reservation from a message. Kind and role are passed separately, because the old
    /// format stores them elsewhere.
    pub(super) fn from_parts(
        role: &str,
        kind: ReservationKind,
        info: &resource::ReservationInfo,
    ) -> Self {
        Self {
            role: role.into(),
            kind,
            principal: info.principal.as_deref().map(Arc::from),
            labels: sorted_labels(info.labels.as_ref()),
        }
    }

    /// Converts the reservation to an element of `reservations[]`.
    pub fn to_proto(&self) -> resource::ReservationInfo {
        let kind = match self.kind {
            ReservationKind::Static => Type::Static,
            ReservationKind::Dynamic => Type::Dynamic,
        };
        resource::ReservationInfo {
            r#type: Some(kind as i32),
            role: Some(self.role.as_str().to_owned()),
            ..self.to_old_proto()
        }
    }

    /// Converts the reservation to the old `reservation` field.
    pub(super) fn to_old_proto(&self) -> resource::ReservationInfo {
        let label = |(key, value): &(String, Option<String>)| v1::Label {
            key: key.clone(),
            value: value.clone(),
        };
        let labels = self.labels.iter().map(label).collect();
        resource::ReservationInfo {
            r#type: None,
            role: None,
            principal: self.principal.as_deref().map(str::to_owned),
            labels: (!self.labels.is_empty()).then_some(v1::Labels { labels }),
        }
    }
}

/// Returns labels as a sorted list, because their order is not significant.
pub(super) fn sorted_labels(labels: Option<&v1::Labels>) -> Vec<(String, Option<String>)> {
    let pair = |label: &v1::Label| (label.key.clone(), label.value.clone());
    let mut sorted: Vec<_> = labels
        .into_iter()
        .flat_map(|labels| labels.labels.iter().map(pair))
        .collect();
    sorted.sort();
    sorted
}

impl fmt::Display for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            ReservationKind::Static => "STATIC",
            ReservationKind::Dynamic => "DYNAMIC",
        };
        write!(f, "({kind},{}", self.role)?;
        if let Some(principal) = &self.principal {
            write!(f, ",{principal}")?;
        }
        if !self.labels.is_empty() {
            let text = |(key, value): &(String, Option<String>)| match value {
                Some(value) => format!("{key}: {value}"),
                None => key.clone(),
            };
            let labels: Vec<_> = self.labels.iter().map(text).collect();
            write!(f, ",{{{}}}", labels.join(", "))?;
        }
        f.write_str(")")
    }
}
