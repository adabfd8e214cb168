//! The spellings of durations, sizes and CPUs. Every flag, file and API parameter is parsed here,
//! and `docs/reference/units.md` lists what is accepted.

mod amount;
mod duration;

pub use amount::{
    parse_amount, parse_bytes, parse_cpus, parse_limit, parse_megabytes, parse_whole_megabytes,
};
pub use duration::{parse_duration, parse_duration_or};
