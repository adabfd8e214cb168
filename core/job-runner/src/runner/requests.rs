//! The requests that submit and change jobs. [`super::access`] has authorized them.

pub(super) mod actions;
pub(super) mod after;
mod arrays;
pub(super) mod assignments;
pub(super) mod names;
mod overlap;
mod private_locks;
pub(super) mod submit;
mod warnings;
