//! What this member knows about the others: their addresses, the log revisions that they support,
//! the encryption keys that they hold, and whether they are stopping. `upgrade` commits the
//! revision that all of them have, and `floor` keeps this member from running beside older ones.

pub(crate) mod addresses;
pub(crate) mod floor;
pub(crate) mod keys;
pub(crate) mod polling;
pub(crate) mod revisions;
pub(crate) mod stops;
pub(crate) mod upgrade;
