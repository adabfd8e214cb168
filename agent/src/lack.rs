//! Recognizes the errors that mean that the machine has run out of something. They are no fault of
//! the task that was being started.

use std::error::Error;
use std::io::{self, ErrorKind};

use rustix::io::Errno;

/// Returns whether a lack of descriptors, processes or memory has caused the error.
pub fn of_kernel(error: &(dyn Error + 'static)) -> bool {
    has_cause(error, |it| {
        let errno = Errno::from_io_error(it);
        it.kind() == ErrorKind::OutOfMemory
            || matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN))
    })
}

/// Returns whether a lack of disk space or inodes has caused the error.
pub fn of_disk(error: &(dyn Error + 'static)) -> bool {
    has_cause(error, |it| {
        matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
    })
}

fn has_cause(error: &(dyn Error + 'static), is_it: fn(&io::Error) -> bool) -> bool {
    let causes = std::iter::successors(Some(error), |&it| it.source());
    causes.filter_map(|it| it.downcast_ref()).any(is_it)
}
