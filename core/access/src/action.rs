//! Every action that an ACL file can allow or deny. `docs/reference/acls.md` is generated from it.

/// What the built-in roles may do with an action. `admin` may do everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grant {
    /// Allowed to `viewer` and `submitter` for every object.
    Everyone,
    /// Allowed to `viewer` and `submitter` for the paths of metrics and statistics.
    Monitoring,
    /// Allowed to `viewer` for every user, and to `submitter` for its own users.
    ViewOwn,
    /// Allowed to `submitter` for its own users.
    OwnUsers,
    /// Allowed to `submitter` for objects of its own principal.
    OwnPrincipal,
    /// Allowed to `submitter` for names under its own principal's prefix.
    OwnPrefix,
    /// Allowed to `submitter` for every object.
    Submitter,
    /// Allowed only to `admin`.
    Admin,
}

macro_rules! actions {
    ($($variant:ident $name:literal $objects:literal $grant:ident $summary:literal;)*) => {
        /// An ACL action. Its name is the key of its list in the ACL file.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action {
            $(#[doc = $summary] $variant,)*
        }

        impl Action {
            /// All actions, in the order of the reference.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the key in the ACL file.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the field of an entry that names the objects. Administrative actions have
            /// none.
            pub(super) fn objects(self) -> Option<&'static str> {
                let field: &'static str = match self { $(Self::$variant => $objects,)* };
                Some(field).filter(|field| !field.is_empty())
            }

            pub(super) fn grant(self) -> Grant {
                match self { $(Self::$variant => Grant::$grant,)* }
            }

            pub(super) fn summary(self) -> &'static str {
                match self { $(Self::$variant => $summary,)* }
            }
        }
    };
}

actions! {
    RegisterFrameworks "register_frameworks" "roles" Submitter
        "Subscribe a framework in a role";
    TeardownFrameworks "teardown_frameworks" "framework_principals" OwnPrincipal
        "Remove a framework and kill its tasks";
    RunTasks "run_tasks" "users" OwnUsers
        "Run tasks as a user; submit, change and cancel the jobs of that user";
    UsePriorities "use_priorities" "priorities" Admin
        "Give a job a priority above 0. Without this list, everyone may";
    UseSecrets "use_secrets" "secrets" OwnPrefix
        "Pass a secret to a task or a job, which can then read its value";
    ManageSecrets "manage_secrets" "secrets" OwnPrefix
        "Set and delete a secret";
    ViewFrameworks "view_frameworks" "users" Everyone
        "See the frameworks of a user";
    ViewTasks "view_tasks" "users" ViewOwn
        "See the tasks and jobs of a user, including the commands and environment of jobs";
    ViewExecutors "view_executors" "users" ViewOwn
        "See the executors of a user";
    ViewRoles "view_roles" "roles" Everyone
        "See a role, its weight and its resources";
    GetQuotas "get_quotas" "roles" Everyone
        "See the quota of a role";
    UpdateQuotas "update_quotas" "roles" Admin
        "Set or remove the quota of a role";
    UpdateWeights "update_weights" "roles" Admin
        "Set the weight of a role";
    ReserveResources "reserve_resources" "roles" Admin
        "Reserve resources for a role";
    UnreserveResources "unreserve_resources" "reserver_principals" Admin
        "Remove the reservations that a principal made";
    CreateVolumes "create_volumes" "roles" Admin
        "Create persistent volumes for a role";
    DestroyVolumes "destroy_volumes" "creator_principals" Admin
        "Destroy the persistent volumes that a principal created";
    ResizeVolumes "resize_volumes" "roles" Admin
        "Grow or shrink the persistent volumes of a role";
    RegisterAgents "register_agents" "agents" Admin
        "Register an agent. The principal is the ID in the agent's certificate";
    DrainAgents "drain_agents" "agents" Admin
        "Drain agents";
    DeactivateAgents "deactivate_agents" "agents" Admin
        "Stop offering the resources of agents";
    ReactivateAgents "reactivate_agents" "agents" Admin
        "Resume offering the resources of agents";
    MarkAgentsGone "mark_agents_gone" "agents" Admin
        "Remove agents permanently";
    GetMaintenanceSchedules "get_maintenance_schedules" "machines" Everyone
        "See the maintenance schedule";
    GetMaintenanceStatuses "get_maintenance_statuses" "machines" Everyone
        "See which machines are draining or down";
    UpdateMaintenanceSchedules "update_maintenance_schedules" "machines" Admin
        "Replace the maintenance schedule";
    StartMaintenances "start_maintenances" "machines" Admin
        "Take machines down for maintenance";
    StopMaintenances "stop_maintenances" "machines" Admin
        "Bring machines back from maintenance";
    GetEndpoints "get_endpoints" "paths" Monitoring
        "Use a route that is guarded by its path";
    ViewFlags "view_flags" "flags" Everyone
        "See the flags of a process";
    SetLogLevel "set_log_level" "level" Admin
        "Change the log level of a process";
    AccessMesosLogs "access_mesos_logs" "logs" Admin
        "Read the log of a process";
    AccessSandboxes "access_sandboxes" "users" OwnUsers
        "Read the sandboxes of a user, including the output of tasks";
    ViewContainers "view_containers" "users" ViewOwn
        "See the containers of a user";
    LaunchNestedAsUser "launch_nested_containers_as_user" "users" OwnUsers
        "Launch a nested container as a user";
    LaunchNestedUnderParent "launch_nested_containers_under_parent_with_user" "users" OwnUsers
        "Launch a nested container inside a container of a user";
    LaunchSessionsAsUser "launch_nested_container_sessions_as_user" "users" OwnUsers
        "Run an interactive command as a user";
    LaunchSessionsUnderParent "launch_nested_container_sessions_under_parent_with_user" "users"
        OwnUsers "Run an interactive command inside a container of a user";
    AttachContainersInput "attach_containers_input" "users" OwnUsers
        "Write to the standard input of a user's container";
    AttachContainersOutput "attach_containers_output" "users" OwnUsers
        "Read the output of a user's container";
    WaitNestedContainers "wait_nested_containers" "users" OwnUsers
        "Wait for a user's container to exit";
    KillNestedContainers "kill_nested_containers" "users" OwnUsers
        "Kill a user's container, or change its memory limit";
    RemoveNestedContainers "remove_nested_containers" "users" OwnUsers
        "Remove a user's exited container";
    ViewStandaloneContainers "view_standalone_containers" "users" ViewOwn
        "See containers that belong to no task";
    LaunchStandaloneContainers "launch_standalone_containers" "users" Admin
        "Launch a container that belongs to no task";
    WaitStandaloneContainers "wait_standalone_containers" "users" Admin
        "Wait for a standalone container to exit";
    KillStandaloneContainers "kill_standalone_containers" "users" Admin
        "Kill a standalone container, or change its memory limit";
    RemoveStandaloneContainers "remove_standalone_containers" "users" Admin
        "Remove an exited standalone container";
    PruneImages "prune_images" "images" Admin
        "Delete unused container images";
    MarkResourceProvidersGone "mark_resource_providers_gone" "resource_providers" Admin
        "Remove a resource provider";
    ManageTokens "manage_tokens" "" Admin
        "Create, list and revoke join tokens. This allows logging in as any principal";
    ManageCertificates "manage_certificates" "" Admin
        "List and revoke certificates, and rotate the CA";
    ManageMembers "manage_members" "" Admin
        "Add, promote and remove masters, and transfer leadership";
    SaveSnapshots "save_snapshots" "" Admin
        "Download a snapshot, which contains all state and all secrets";
    UpdateJobQueue "update_job_queue" "" Admin
        "Change the policy of the job queue";
    ManageTeams "manage_teams" "" Admin
        "Create, change and delete teams, add any principal to any team, and revoke users";
}

impl std::fmt::Display for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
