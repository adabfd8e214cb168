//! Marks the settings with which a server can never start, so that it is not restarted.

use std::error::Error;
use std::{fmt, io};

/// A setting is invalid, or contradicts another one.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(pub String);

/// Turns the error of reading a setting into an [`InvalidSetting`] with the same text. An I/O error
/// stays as it is, because the file may appear later.
pub fn mark<E: AsRef<dyn Error> + fmt::Display + From<InvalidSetting>>(error: E) -> E {
    let first: &(dyn Error + 'static) = error.as_ref();
    let is_io = std::iter::successors(Some(first), |&cause| cause.source())
        .any(<dyn Error + 'static>::is::<io::Error>);
    match is_io {
        true => error,
        false => InvalidSetting(format!("{error:#}")).into(),
    }
}
