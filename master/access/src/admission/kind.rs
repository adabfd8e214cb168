//! Classifies requests by the resource that they compete for.

use caprock_proto::mesos::v1::scheduler::{Call, call::Type};

/// The cost of a request whose work grows with the cluster and not with its own size.
pub(super) const COSTLY: usize = 8;

/// What a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Call,
    CostlyCall,
    /// It concerns a whole framework, as REVIVE does, so sending many at once gains nothing.
    FrameworkWide,
    /// It ends work, releases memory or lets an operator intervene, so it has slots of its own.
    Urgent,
    JobChange,
    JobRead,
    /// It builds a large response on a separate thread.
    Read,
}

impl Kind {
    pub(super) fn of_call(call: &Call, framework_is_known: bool) -> Self {
        match call.r#type() {
            _ if !framework_is_known => Self::Call,
            Type::Acknowledge
            | Type::AcknowledgeOperationStatus
            | Type::Kill
            | Type::Shutdown
            | Type::Subscribe
            | Type::Teardown => Self::Urgent,
            Type::Reconcile
                if call
                    .reconcile
                    .as_ref()
                    .is_some_and(|it| !it.tasks.is_empty()) =>
            {
                Self::Call
            }
            Type::Reconcile
            | Type::ReconcileOperations
            | Type::Revive
            | Type::Suppress
            | Type::UpdateFramework => Self::FrameworkWide,
            Type::Accept
            | Type::AcceptInverseOffers
            | Type::Decline
            | Type::DeclineInverseOffers
            | Type::Message
            | Type::Request
            | Type::Unknown => Self::Call,
        }
    }

    pub(super) fn cost(self) -> usize {
        match self {
            Self::Call | Self::Urgent | Self::JobChange => 1,
            Self::CostlyCall | Self::FrameworkWide | Self::JobRead | Self::Read => COSTLY,
        }
    }
}
