//! What a process needs from its machine, shared by masters, agents and gateways.
//!
//! | Module | Contents |
//! |---|---|
//! | [`clock`] | the steady clock and the wall clock |
//! | [`pauses`] | timeouts that do not count the time in which this process did not run |
//! | [`threads`] | the async runtime, and CPU-heavy work on it |
//! | [`supervise`] | restarts a long-lived task that panics, or aborts the process |
//! | [`open_files`] | the limit of open files, and the reserve for important connections |
//! | [`memory`] | the memory that the process may use |
//! | [`parent`] | whether the parent process is exiting |
//! | [`hangup`] | SIGHUP: reloading files, and closed terminals |
//! | [`durations`] | the values of flags and parameters that are durations |
//! | [`source`] | files and inline values that flags name |
//! | [`doubtful_files`], [`json_keys`] | mistakes in those files, such as repeated keys |
//! | [`invalid_setting`] | errors that a restart cannot fix |
//! | [`atomic_file`] | replaces a file atomically, with a stated durability |
//! | [`tree`] | removes and measures directory trees, without following links or entering mounts |
//! | [`host`], [`hostname`] | the load, memory and name of the machine |
//! | [`own_address`] | the IP address that other machines are given for this one |
//! | [`socket_owner`] | the Unix user at the other end of a local connection |
//! | [`metrics`], [`version`], [`log_tail`] | what a process reports about itself |
//! | [`manual`] | the installed pages that messages refer to |
//! | [`log_queue`] | writes the log without waiting for its reader |
//! | [`log_fields`] | keeps text from clients from forging log lines |
//! | [`log_line!`] | logs a line that a state machine has emitted |
//! | [`prerequisites`] | for tests: reports those that this process or machine cannot run |

pub mod atomic_file;
pub mod clock;
pub mod doubtful_files;
pub mod durations;
pub mod hangup;
pub mod host;
pub mod hostname;
pub mod invalid_setting;
pub mod json_keys;
pub mod log_fields;
mod log_line;
pub mod log_queue;
pub mod log_tail;
pub mod manual;
pub mod memory;
pub mod metrics;
pub mod open_files;
pub mod own_address;
pub mod parent;
pub mod pauses;
pub mod prerequisites;
pub mod socket_owner;
pub mod source;
pub mod supervise;
pub mod threads;
pub mod tree;
pub mod version;
