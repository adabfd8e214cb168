//! The promises of Caprock, tested from outside on real processes.
//!
//! Each test starts its own cluster in a temporary directory. `script/test end_to_end`
//! runs only these; `CAPROCK` names another binary than the one that cargo built;
//! `CAPROCK_TEST_KEEP` keeps the directories of all clusters, with the logs of their processes.

mod access;
mod access_objects;
mod access_table;
mod agent;
mod agent_life;
mod agent_proxy;
mod audit;
mod bench;
mod boundaries;
mod certificate_lifecycle;
mod certificates;
mod cli;
mod clusterd;
mod command;
mod containers;
mod disaster_drill;
mod endpoints;
mod every_command;
mod explain;
mod failover;
mod fixtures;
mod full_disk;
mod gateway;
mod hold;
mod http;
mod identities;
mod input;
mod java;
mod job_services;
mod jobs;
mod launch;
mod leader_health;
mod libmesos;
mod limits;
mod logging;
mod membership;
mod metrics;
mod metrics_page;
mod missed_events;
mod open_files;
mod output;
mod own_machines;
mod pipelining;
mod program;
mod quota;
mod recovery;
mod reservations;
mod restart;
mod secure_cluster;
mod site;
mod third_party;
mod volumes;
mod watchdog;
