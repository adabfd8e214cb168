//! The job runner as one caller may use it.

use std::ops::{Deref, DerefMut};

use super::change::Request;
use super::{Judge, Rejection};
use crate::runner::Jobs;

/// The jobs behind the rights of a caller. Its lookups return only what the caller may see, and its
/// edits change only what the caller may change.
#[derive(Debug)]
pub struct Guarded<'a> {
    // This field is private to this file, so that an edit cannot be written without a `Permit`.
    jobs: Borrowed<'a>,
    judge: Judge<'a>,
}

#[derive(Debug)]
enum Borrowed<'a> {
    Runner(&'a mut Jobs),
    View(&'a Jobs),
}

/// The right to carry out one request. Only [`Guarded::permit`] creates it.
pub(super) struct Permit<'a>(&'a mut Jobs);

impl<'a> Guarded<'a> {
    pub fn new(jobs: &'a mut Jobs, judge: Judge<'a>) -> Self {
        let jobs = Borrowed::Runner(jobs);
        Self { jobs, judge }
    }

    /// Lends the jobs for lookups only.
    pub(crate) fn read<T>(jobs: &'a Jobs, judge: Judge<'a>, read: impl FnOnce(&Self) -> T) -> T {
        let jobs = Borrowed::View(jobs);
        read(&Self { jobs, judge })
    }

    pub(super) fn jobs(&self) -> &Jobs {
        match &self.jobs {
            Borrowed::Runner(jobs) => jobs,
            Borrowed::View(jobs) => jobs,
        }
    }

    pub(super) fn judge(&self) -> Judge<'a> {
        self.judge
    }

    pub(super) fn permit(&mut self, request: Request<'_>) -> Result<Permit<'_>, Rejection> {
        self.judge.authorize(self.jobs(), request)?;
        match &mut self.jobs {
            Borrowed::Runner(jobs) => Ok(Permit(jobs)),
            Borrowed::View(_) => unreachable!("a view is never lent mutably"),
        }
    }
}

impl Deref for Permit<'_> {
    type Target = Jobs;

    fn deref(&self) -> &Jobs {
        self.0
    }
}

impl DerefMut for Permit<'_> {
    fn deref_mut(&mut self) -> &mut Jobs {
        self.0
    }
}
