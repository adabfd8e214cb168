//! Black-box tests of the wire formats: Mesos' JSON rules, examples, random messages and garbage.

mod examples;
mod garbage;
mod printing;
mod random;
mod reading;
mod value;
