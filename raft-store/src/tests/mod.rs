//! Tests of the whole crate, by topic.

mod addresses;
mod cluster;
mod compaction;
mod crash;
mod damage;
mod formation;
mod full_disk;
mod joint;
mod keys;
mod leadership;
mod partition;
mod recovery;
mod revisions;
mod rollback;
mod seats;
mod single;
mod slow_link;
mod suite;
mod timeouts;
mod truncation;
mod usable;
