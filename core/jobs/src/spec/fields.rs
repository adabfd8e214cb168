//! Parses field values in the forms that Kubernetes, Nomad, Slurm and compose files use. An
//! ambiguous form is rejected with a message that says what to write instead.

mod amounts;
mod duration;
mod forms;
mod shapes;
mod words;

pub use amounts::Megabytes;
pub use duration::Span;
pub use forms::Either;
pub(crate) use forms::{
    Command, Cpus, Form, JobList, List, NameOrNumber, Number, Pairs, Section, ShortList, Text,
    Words, or_text,
};
