//! Every kind of problem, as `docs/reference/problems.md` explains it. Links are relative to that
//! page.

/// One row of the page.
pub struct Kind {
    pub name: &'static str,
    pub meaning: &'static str,
    pub remedy: &'static str,
}

const fn kind(name: &'static str, meaning: &'static str, remedy: &'static str) -> Kind {
    Kind {
        name,
        meaning,
        remedy,
    }
}

pub const CRITICAL: &[Kind] = &[
    kind(
        "no_leader",
        "A majority of the masters is down, or they cannot reach each other. Running tasks \
         continue, but nothing new starts.",
        "Start the masters that `caprock quorum status` cannot reach. If their disks are lost, \
         [recover the cluster](../operating/lost-quorum.md).",
    ),
    kind(
        "other_epoch",
        "Some masters or agents follow another [epoch](../operating/quorum.md#epochs). The \
         cluster was restored or recovered while other masters still ran.",
        "Stop the masters of the epoch that should end. If agents reject the remaining ones, run \
         `caprock quorum recover`.",
    ),
    kind(
        "state_differs",
        "A master has computed a different state from the same log, because of faulty hardware, \
         a changed data directory or a bug.",
        "Keep a copy of its data directory for a bug report, and \
         [replace it](../operating/members.md#replacing-a-master).",
    ),
    kind(
        "state_full",
        "The replicated state has reached 90% of its [quota](limits.md#the-quota-of-the-state). \
         New work of its largest owners may be refused.",
        "`caprock client list` shows the owners. Kill tasks, cancel jobs, or raise \
         `--max-state-size` if the masters have enough memory.",
    ),
    kind(
        "agents_missing",
        "So many agents went missing at the same time that a network failure is likely. No agent \
         is marked unreachable meanwhile.",
        "Repair the network between masters and agents. Run `caprock agent gone` for agents that \
         will not return.",
    ),
    kind(
        "job_runner_down",
        "The part of the leader that runs jobs has crashed. Running tasks continue, but no job \
         starts and no failed instance is replaced.",
        "Read the leader's log, and \
         [cancel the offending job](../operating/troubleshooting.md#the-job-runner-has-crashed).",
    ),
    kind(
        "mesos_master_leads",
        "After a migration, an old Mesos master has taken over in ZooKeeper. Agents and \
         frameworks that use ZooKeeper follow it.",
        "[Stop and disable](../mesos/migrating.md#if-an-old-master-comes-back) the Mesos masters.",
    ),
];

pub const WARNINGS: &[Kind] = &[
    kind(
        "member_down",
        "A voter or a spare has not answered the leader for 5 seconds.",
        "Read the last lines of its log, and start it again. If its disk is full, free some \
         space.",
    ),
    kind(
        "no_failure_tolerance",
        "The cluster stops if one more master fails. While all masters answer, this is only a \
         remark.",
        "Start or replace the masters that are down or behind. Do not restart another one until \
         then.",
    ),
    kind(
        "spare_votes",
        "A [spare](../operating/members.md#spares) has the vote of a voter that has failed.",
        "Start that voter again, or [replace it](../operating/members.md#replacing-a-master). \
         The vote then returns by itself.",
    ),
    kind(
        "spares_unused",
        "One or two voters tolerate no failure, and there are enough spares for three.",
        "Run the `caprock quorum promote` that the message names.",
    ),
    kind(
        "member_not_ready",
        "The master that answered has no contact with the leader, or has not caught up.",
        "Read the reason at its `/ready`. Check that the leader can resolve and reach its address.",
    ),
    kind(
        "member_stalled",
        "A master is behind and has made no progress for 10 seconds, or a master that is being \
         added does not respond.",
        "The message has the reason. Check that master's disk, and its link to the leader.",
    ),
    kind(
        "member_lacks_key",
        "A master lacks a key that it would need as the leader, to issue certificates or to read \
         secrets.",
        "Restart it with the same `--unlock-key-file` as the other masters.",
    ),
    kind(
        "ca_locked",
        "No running master has the unlock key of the CA, so certificates cannot be issued or \
         renewed.",
        "Start the masters with the right `--unlock-key-file`. If the key is lost, run \
         `caprock cert rotate-ca`.",
    ),
    kind(
        "secrets_unreadable",
        "The leader lacks the key of some secrets or encrypted settings.",
        "If `--unlock-key-file` has changed, give the masters the old key in \
         `--previous-unlock-key-file`. Otherwise set these secrets and settings again.",
    ),
    kind(
        "certificates_overdue",
        "A process has not renewed its certificate, and less than a quarter of the lifetime is \
         left.",
        "Start the process, or read in its log why the renewal fails. Revoke the certificate of a \
         machine that is gone.",
    ),
    kind(
        "certificates_expiring",
        "The `--tls-cert` of a master, an agent or a gateway, or a CA that has issued it, has less \
         than a quarter of its lifetime and less than 14 days left.",
        "[Renew the files](../operating/security.md#using-your-own-pki). No restart is needed.",
    ),
    kind(
        "token_expiring",
        "A join token for a group of machines has less than a quarter of its lifetime and less \
         than 14 days left, or no longer works.",
        "Put a new token into the group's template, and revoke the old one.",
    ),
    kind(
        "dns_unavailable",
        "A master cannot listen on an address of the setting `dns-listen`, and keeps trying.",
        "Free the port on that master, or choose another one.",
    ),
    kind(
        "issuer_unusable",
        "A master cannot fetch the keys of an issuer in `--oidc`, or the provider refuses the \
         cluster's client. Tokens of known keys work until they expire.",
        "The message has the reason. Correct the [file](../operating/login.md) and send SIGHUP, or \
         repair the way to the issuer.",
    ),
    kind(
        "reload_refused",
        "After SIGHUP, a master found one of its files invalid, and keeps the previous content. It \
         may not start with that file.",
        "Search its log for `cannot reload a file`. Correct the file, and send SIGHUP again.",
    ),
    kind(
        "file_doubtful",
        "A master has started with a file that has a mistake, such as a repeated key, or an ACL \
         file [has no default](acls.md#how-a-request-is-decided).",
        "The message names the mistake, or else the log, after `despite a mistake`. Correct the \
         file, and send SIGHUP. A value that is not reloaded needs a restart.",
    ),
    kind(
        "setting_kept",
        "The last master has removed a flag such as `--open`, but running tasks may need it.",
        "Check who would be cut off, and [remove the \
         setting](../operating/settings.md#settings-that-admit-agents-and-frameworks).",
    ),
    kind(
        "slow_disk",
        "An fsync on a master takes longer than `--leader-max-fsync`. On the leader, every change \
         waits for it.",
        "Find what else writes to that disk.",
    ),
    kind(
        "snapshot_damaged",
        "Within the last hour, a master found its stored snapshot damaged and wrote a new one.",
        "Check that master's disk.",
    ),
    kind(
        "snapshots_overdue",
        "No master has made a scheduled snapshot for two intervals, or `--snapshot-command` has \
         copied none.",
        "Search the masters' logs for `scheduled snapshot failed`. Check the permissions and the \
         free space of `--snapshot-dir`, and the command.",
    ),
    kind(
        "backups_incomplete",
        "The last scheduled snapshot of every master lacks some workspaces.",
        "Search the masters' logs for `scheduled snapshot failed`. The store may be full.",
    ),
    kind(
        "state_half_full",
        "The replicated state has reached half of its [quota](limits.md#the-quota-of-the-state). \
         This is an early warning.",
        "`caprock client list` shows the largest owners. Reduce their work, or raise \
         `--max-state-size`.",
    ),
    kind(
        "store_full",
        "Results wait for space, the store has reached 90% of `max-store-size`, or a master's \
         disk is nearly full.",
        "`caprock job storage` shows what to clean. Or shorten `store-retention`, or raise the \
         limit.",
    ),
    kind(
        "store_undeletable",
        "A master cannot delete files in its `--store-dir`.",
        "Repair the directory's permissions or file system.",
    ),
    kind(
        "store_few_copies",
        "Fewer than a majority of the voters hold some workspaces or results.",
        "Start the masters that are down, and check the free space of `--store-dir`.",
    ),
    kind(
        "workspaces_lost",
        "No master has the workspace of an unfinished job, usually after a restore.",
        "Submit the same directory again, or cancel the job.",
    ),
    kind(
        "bucket_unusable",
        "A master cannot use the bucket of the setting `store`. Tasks that need its files wait.",
        "The message has the reason. Check the bucket and `store-credentials`.",
    ),
    kind(
        "bucket_unreadable",
        "Objects in the bucket are missing, damaged, archived or forbidden.",
        "Restore them, submit the same files again, or run `caprock job clean`.",
    ),
    kind(
        "bucket_keeps_files",
        "Released files stay in the bucket.",
        "Allow `s3:DeleteObject`, or [end versioning](../operating/store.md#a-bucket).",
    ),
    kind(
        "bucket_expires_files",
        "A lifecycle rule will delete files.",
        "Remove the rule.",
    ),
    kind(
        "restore_held",
        "After a restore or a recovery, the cluster holds back kills and repeated work until an \
         administrator decides.",
        "Review `caprock restore status`, and \
         [resolve each item](../operating/backup.md#after-a-restore).",
    ),
    kind(
        "no_active_agent",
        "No agent is active, so no task can start.",
        "Start an agent, or reactivate one that `caprock agent list` shows as drained.",
    ),
    kind(
        "agents_disconnected",
        "Some agents have lost their connection to the leader. Their tasks may still run.",
        "Start them again with the same command line, and they recover their tasks.",
    ),
    kind(
        "agents_unreachable",
        "Some agents have been disconnected for so long that their tasks are reported as \
         unreachable.",
        "Start them again. Run `caprock agent gone` for agents that will not return.",
    ),
    kind(
        "agents_unhealthy",
        "Some agents have a [condition](../operating/agents.md#when-an-agent-cannot-start-tasks) \
         such as a full disk, and receive no new tasks.",
        "Remove the cause that `caprock agent list` names. No restart is needed.",
    ),
    kind(
        "agents_limited",
        "Some agents [cannot start some containers](../operating/agents.md#test-launches). They \
         still receive other tasks.",
        "Run `caprock doctor agent` there, and remove the cause. No restart is needed.",
    ),
    kind(
        "agents_unconfined",
        "Some agents run the tasks of teams without a part of their \
         [confinement](../operating/teams.md#teams-that-share-agents).",
        "Upgrade these agents and run them as root; their log gives the reason. Or relax that part \
         for all teams.",
    ),
    kind(
        "volumes_unusable",
        "A persistent volume is missing, or cannot be created or deleted. Its disk may not be \
         mounted.",
        "`caprock volume list` shows the state of the volume, and what to do.",
    ),
    kind(
        "writers_waiting",
        "A job that [must not run twice](../guides/services.md#programs-that-must-not-run-twice) \
         has a task on an agent without contact. Nothing replaces that task.",
        "Start the agent again, or switch its machine off and run `caprock agent gone`.",
    ),
    kind(
        "offers_unanswered",
        "A Mesos framework has left an offer of unreserved CPUs unanswered for 30 seconds, while \
         another one wants offers and has none.",
        "Restart its scheduler if that hangs, or limit how long offers last with \
         `--offer-timeout`.",
    ),
    kind(
        "mesos_masters_running",
        "Old Mesos masters still run after a migration, and could take over.",
        "Stop and disable them.",
    ),
    kind(
        "import_pending",
        "The masters wait for the state of a Mesos cluster, and accept no Mesos agent until then.",
        "Run [`caprock migrate import`](../mesos/migrating.md#3-import).",
    ),
];

pub const REMARKS: &[Kind] = &[
    kind(
        "revision_pinned",
        "A master has `--pin-revision`, which keeps the features of newer log revisions off.",
        "Remove the pin when you no longer need a [way back](../operating/upgrading.md).",
    ),
    kind(
        "wide_opening",
        "The networks of `--open` need neither TLS nor credentials.",
        "Unless you trust them, [close the cluster](../mesos/openings.md#closing-an-opening).",
    ),
    kind(
        "narrow_openings",
        "[Openings](../mesos/openings.md) admit some sources without credentials.",
        "Close those that `caprock cluster openings` shows without recent callers.",
    ),
    kind(
        "member_behind",
        "A master is catching up with the log.",
        "Wait. `caprock quorum status` shows its progress.",
    ),
    kind(
        "member_joining",
        "A new master does not have its place in the quorum yet.",
        "Wait. If it will never start, remove it with `caprock quorum remove`.",
    ),
    kind(
        "store_chunks_missing",
        "A master is fetching workspaces or results from the others.",
        "Wait. If it lasts, check that master's `--store-dir`.",
    ),
    kind(
        "results_lost",
        "No master has some results or unused workspaces, usually after a restore.",
        "Retry the jobs whose results you need.",
    ),
    kind(
        "names_unresolved",
        "A master cannot resolve the name of a member. It keeps using the \
         [last addresses](clients.md#host-names) until it restarts.",
        "Repair the name servers or the record before you restart an agent or a master.",
    ),
    kind(
        "names_slow",
        "A master needs seconds to resolve the name of a member. Failovers are not affected, but \
         new processes start slowly.",
        "Check the first name server in that master's `/etc/resolv.conf`.",
    ),
    kind(
        "agents_draining",
        "Some agents are being drained.",
        "Wait, or see what the drain is waiting for with `caprock agent status AGENT`.",
    ),
    kind(
        "agents_partly_connected",
        "Some agents cannot reach a running master, so they would be lost if it became the leader.",
        "Check the firewall, the route and the name that the message shows.",
    ),
    kind(
        "agents_ports_blocked",
        "The [firewall](../mesos/networks.md#nftables) of some agents drops connections to the \
         published ports of their containers.",
        "Add the rules that the message names, unless the firewall admits all intended clients.",
    ),
    kind(
        "volumes_unclaimed",
        "An agent keeps persistent volumes that the cluster does not know.",
        "`caprock volume list` shows them, and what to do.",
    ),
    kind(
        "service_degraded",
        "Some instances of a service are waiting, unhealthy or unreachable, or \
         [keep crashing](jobs-api.md#the-timeline).",
        "`caprock job status NAME` [gives the reason](../guides/troubleshooting.md).",
    ),
    kind(
        "schedule_stalled",
        "A schedule has skipped three runs in a row, or one if it runs at most hourly.",
        "Cancel the run that hangs, and give the job a `time_limit`.",
    ),
    kind(
        "job_failed",
        "A job has failed within the last hour.",
        "Read `caprock job status NAME` and `caprock job logs NAME`.",
    ),
    kind(
        "tasks_failed",
        "Tasks have failed or were lost within the last hour. They may have been retried.",
        "`caprock cluster events --kind task` lists them.",
    ),
    kind(
        "frameworks_disconnected",
        "The schedulers of some Mesos frameworks are not connected.",
        "Start them before their `failover_timeout` expires, or their tasks are killed.",
    ),
];
