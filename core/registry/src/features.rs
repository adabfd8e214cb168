//! The table of features: what each revision of the log has added.
//!
//! A leader uses a feature only when the cluster has its revision. Until then, it writes what the
//! previous release wrote. Applying an entry never depends on the revision: a field of the entry
//! selects any new behaviour, and [`to_revision`](crate::to_revision) removes that field.

/// The newest revision of the log that this build supports.
pub const REVISION: u32 = 11;

/// The floor: the oldest revision that this build writes, which is the newest one of
/// [the previous release](caprock_model::release::PREVIOUS). A leader commits it before it serves.
/// Entries and snapshots of every older revision are still read.
pub const OLDEST_REVISION: u32 = 11;

macro_rules! features {
    ($($revision:literal => { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        /// An addition to what masters store, or a change in how they apply it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])+ $name,)+)+
        }

        impl Feature {
            /// Returns the first revision that has this feature.
            pub const fn revision(self) -> u32 {
                match self {
                    $($(Self::$name)|+ => $revision,)+
                }
            }
        }

        $(const _: () = assert!($revision < REVISION + 1);)+
    };
}

impl Feature {
    /// Returns whether a cluster at this revision may use the feature.
    pub const fn is_in(self, revision: u32) -> bool {
        self.revision() <= revision
    }
}

features! {
    1 => {
        /// Expiry of idempotency keys that does not depend on the masters' clocks.
        KeyExpiry,
    }
    2 => {
        /// Job records.
        Jobs,
    }
    3 => {
        /// CAs, join tokens and certificates.
        Identity,
    }
    4 => {
        /// The audit trail.
        Audit,
    }
    5 => {
        /// An audit record has its own timestamp.
        AuditTime,
        /// The name in a join token is enforced, and a host name in a certificate of the cluster's
        /// own CA does not identify an agent.
        CertifiedNames,
        /// The details of events, and the failures of tasks.
        Events,
        /// Schema 2 of the job records.
        JobsSchema2,
        /// Mesos agents, imports and the state of a migration.
        Migration,
        /// Which scheduler instance has subscribed.
        SchedulerFence,
        /// Secrets.
        Secrets,
    }
    6 => {
        /// Members keep their state at a checkpoint entry.
        Checkpoint,
        /// Reading the snapshot file inside a cover.
        Covers,
        /// The limits of the history come from the log.
        History,
        /// Routes and sidecars in job records, and the fair policy.
        JobRoutes,
        /// Launches on revocable resources that an agent lends.
        Lending,
        /// Imports have unreachable and gone agents, and can be incomplete.
        LostAgentsImport,
        /// Receipts with idempotency keys.
        Receipts,
    }
    7 => {
        /// Leaders check the preconditions of job requests. Older ones would ignore them.
        Preconditions,
        /// The job records that name the agents which have stopped answering the leader.
        SilentAgents,
        /// Teams.
        Teams,
        /// The totals of usage.
        Totals,
    }
    8 => {
        /// The deployments of services, and jobs that wait for them.
        Deployments,
        /// DNS names in the templates of jobs.
        DnsNames,
        /// The time at which the job runner last led.
        Downtime,
        /// A drain can have a deadline, and can be cancelled.
        Drains,
        /// The stored rules of time zones, and the filters of templates.
        JobValues,
        /// Masters report their keys, and store a CA's key on request.
        KeyReports,
        /// Revoked users, RS256 task tokens, and the tokens that masters sign for people.
        Login,
        /// A finished job may have lost its details.
        Outcomes,
        /// The policies of teams, and moving a job to another team.
        Owners,
        /// The quarantine after a restore or a recovery.
        Quarantine,
        /// Holding a batch job, and changing one that was submitted.
        QueuedChanges,
        /// Cancelling or repeating single tasks of an array.
        SingleTasks,
        /// The environments of scripts, and their dependencies and constraints.
        Slurm,
        /// A lasting choice of `fcfs` without backfill.
        StrictOrder,
        /// The causes for which tasks have ended.
        Timeline,
    }
    9 => {
        /// Holds that only an administrator can release.
        AdminHolds,
        /// The SUBSCRIBE attempts and the departure of a scheduler.
        Attempts,
        /// Audit records are kept for each team, and name the job of a failed task.
        AuditByTeam,
        /// The revision itself is in the log.
        CommittedRevision,
        /// A job with `overlap: false` does not list all of its predecessors.
        CompactOverlap,
        /// The predecessor and the author of a deployment.
        DeploymentLineage,
        /// An administrator can give a running job more time.
        ExtendedTimeLimits,
        /// The sidecar that has ended an attempt.
        FailedSidecar,
        /// An instance of a service keeps its resources between two tasks.
        KeptRoom,
        /// A job keeps the host names and ports of the team from which it has moved.
        MovedAssignments,
        /// `on_behalf_of` in the record of a job.
        OnBehalf,
        /// The `--partition` of a batch script is a constraint.
        Partitions,
        /// The task of a batch script has placeholders instead of its shell code.
        ScriptPlaceholders,
        /// A task has the routes of its instance, for a job that is quarantined after a restore.
        TaskRoutes,
    }
    10 => {
        /// An update can be forced, and a run records that its instance has worked.
        LastingPlaces,
        /// Spares, and masters that join with a token instead of an ID.
        Spares,
    }
    11 => {
        /// A job can wait for the start of another.
        AwaitedStarts,
        /// A run records that its instance was cut off.
        ReturningInstances,
        /// Templates have a task's size, attributes and gang, and the DNS name of a batch task.
        TaskValues,
    }
}
