//! The types that the leader shares with the job runner and the gateway. They are a crate of their
//! own, so that a change of the leader rebuilds neither.
//!
//! The job runner reads a [`LeaderView`] with its [`Supply`], sends a [`JobCall`], and receives a
//! [`Reply`]. `supply` judges claims, with the same code for the runner and the leader, and
//! [`places`] sets aside the resources of the instances of services.

mod job_call;
pub mod places;
mod reach;
mod reply;
pub mod sessions;
mod supply;
pub mod view;

pub use job_call::{Demand, JobCall, ResourceClaim, Share, VolumeMove, tasks_of};
pub use places::{InstancePlace, InstancePlaces, Kept, quota_allows};
pub use reach::Reach;
pub use reply::{Reply, SubscribeError};
pub use supply::{AgentState, ClaimRefusal, Offered, Stock, Supply, Window};
pub use view::LeaderView;
