//! What users know from Kubernetes, Docker, Nomad, Slurm and Mesos, and what Caprock calls it.

/// Stands for any word that a command does not expect.
pub const OPERAND: &str = "<operand>";
/// Stands for a missing argument.
pub const NOTHING: &str = "<nothing>";

pub const SUBMIT: &str = "to run a job file, use 'caprock job submit FILE'";
pub const QUOTE: &str = "quote a command that has arguments, as in --command 'sleep 100'";
const STOP: &str = "'caprock job cancel JOB' stops a job. 'caprock job scale JOB 0' stops a \
                    service and keeps its definition";
const LIST: &str = "use 'caprock job list', 'caprock task list' or 'caprock agent list'";
const FILE: &str = "pass the file without a flag, as in 'caprock job submit web.yaml'";
const COMMAND: &str = "name the command and the image with flags, as in --command 'echo hi' \
                       --image debian:13";
const START: &str = "'caprock dev' starts a cluster on this machine; 'caprock master' and \
                     'caprock agent' run one process each";
const DETACH: &str = "'caprock job submit --command ...' returns immediately";
const PORTS: &str = "ports are assigned: pass --ports 1 to 'caprock job submit', listen on $PORT0, \
                     and find it with 'caprock service resolve NAME'";
const VOLUMES: &str = "volumes are a field of job files: see docs/guides/containers.md";
const PLAN: &str = "use 'caprock job plan FILE' or 'caprock job submit --dry-run FILE'";
const EXEC: &str = "use 'caprock task exec -it TASK'; a job's name finds its only task";

/// A command, the words that it does not know, and what to use instead.
#[rustfmt::skip]
pub(super) const TIPS: &[(&str, &[&str], &str)] = &[
    ("", &["logs", "log"], "use 'caprock job logs JOB' or 'caprock task logs TASK'"),
    ("", &["apply", "create", "deploy", "submit", "sbatch"], SUBMIT),
    ("", &["stop", "delete", "rm", "cancel", "down", "scancel"], STOP),
    ("", &["get", "ps", "ls", "list"], LIST),
    ("", &["queue", "squeue", "sacct", "deployment", "deployments"], "use 'caprock job list'"),
    ("", &["node", "nodes", "sinfo", "slave"], "machines are agents: see 'caprock agent list'"),
    ("", &["alloc", "pod", "pods", "container"], "these are tasks: see 'caprock task list'"),
    ("", &["describe", "inspect"], "use 'caprock job status JOB' or 'caprock task status TASK'"),
    ("", &["cordon", "uncordon"], "use 'caprock agent deactivate' and 'caprock agent reactivate'"),
    ("", &["kill"], "use 'caprock task kill TASK' or 'caprock job cancel JOB'"),
    ("", &["server", "members"], "see 'caprock quorum status'; 'caprock master' runs a master"),
    ("", &["namespace", "namespaces", "ns"], "namespaces are teams: see 'caprock team'"),
    ("", &["start", "up", "init"], START),
    ("", &["srun"], "use 'caprock task run --command ...'"),
    ("", &["rollout"], "use 'caprock job status', 'history', 'restart' or 'rollback'"),
    ("", &["stats"], "use 'caprock task top'"),
    ("", &["info", "cluster-info", "health"], "use 'caprock cluster status'"),
    ("", &["config"], "clusters and credentials are contexts: see 'caprock context'"),
    ("", &["ssh", "attach", "shell"], EXEC),
    ("", &["dashboard", "console"], "use 'caprock ui'"),
    ("", &["port-forward"], "use 'caprock job port-forward JOB LOCAL_PORT'"),
    ("", &["expose"], "'caprock service resolve NAME' prints the addresses"),
    ("", &["build", "pull", "push", "images"], "agents pull the --image of a job from a registry"),
    ("", &["-v"], "use 'caprock version'"),
    ("cluster", &["start", "up", "init", "create"], START),
    ("master", &["start", "run", "--dev", "--bootstrap-expect"], START),
    ("master", &["list", "status"], "use 'caprock quorum status'"),
    ("master", &["--zk"], "masters find each other with --quorum ID=HOST:PORT,..., not ZooKeeper"),
    ("agent", &["start", "run", "--dev", "--server", "--client"], START),
    ("agent", &["join"], "an agent joins when it starts: 'caprock agent --masters HOST,...'"),
    ("team", &["use", "switch", "select"], "use 'caprock context set CONTEXT --team TEAM'"),
    ("reservation", &["list"], "'caprock agent status AGENT' shows an agent's reservations"),
    ("service", &["create", "scale", "logs", "rm"], "services are jobs: see 'caprock job'"),
    ("secret", &["get", "show"], "no command shows a value; 'caprock secret list' lists the names"),
    ("secret set", &[OPERAND, "--from-literal"], "pass the value on standard input or in --file"),
    ("job", &["stop", "kill", "delete", "rm", "remove"], STOP),
    ("job", &["apply", "create", "deploy", "start"], SUBMIT),
    ("job", &["validate", "diff"], PLAN),
    ("job", &["exec"], EXEC),
    ("job", &["explain"], "'caprock job status JOB' shows why a job is waiting"),
    ("job status", &[NOTHING], "'caprock job list' shows all jobs"),
    ("job submit", &["-f", "--file", "--filename"], FILE),
    ("job submit", &[NOTHING], "pass a job file, or a --command such as 'echo hi'"),
    ("job submit", &["-d", "--detach"], "it returns immediately unless you pass --wait"),
    ("job submit", &["-v", "--volume", "--mount"], VOLUMES),
    ("job submit", &["-p", "--publish"], PORTS),
    ("job submit", &["--partition", "--nodelist"], "select agents with --constraint 'rack == r1'"),
    ("job logs", &["--since"], "logs have no timestamps; select the last lines with --tail N"),
    ("job plan", &["-f", "--file", "--filename"], FILE),
    ("job run", &["-f", "--file"], SUBMIT),
    ("job run", &["--command", "--image"], "to run a command, use 'caprock job submit --command'"),
    ("job scale", &["--replicas", "--count"], "write the number last: 'caprock job scale web 3'"),
    ("task run", &[OPERAND, NOTHING], COMMAND),
    ("task run", &["-d", "--detach"], DETACH),
    ("task run", &["-i", "-t"], "start a job, and enter it with 'caprock task exec -it TASK'"),
    ("task run", &["--rm"], "omit it: the container is always removed"),
    ("task run", &["-p", "--publish", "--ports"], PORTS),
    ("task run", &["-v", "--volume", "--mount"], VOLUMES),
    ("task run", &["--gpus", "--gres"], "use 'caprock job submit --gpus N'"),
    ("task status", &[NOTHING], "'caprock task list' shows all tasks"),
    ("agent status", &[NOTHING], "'caprock agent list' shows all agents"),
    ("agent drain", &["--enable", "--ignore-daemonsets"], "omit it: 'caprock agent drain AGENT'"),
    ("agent drain", &["--disable"], "use 'caprock agent reactivate AGENT'"),
    ("cluster status", &[OPERAND], "use 'caprock job status JOB' or 'caprock agent status AGENT'"),
    ("task top", &[OPERAND], "it lists all tasks; select those of one agent with --agent"),
    ("quota set", &[OPERAND], "name the resources with a flag: --limits 'cpus:8;mem:16GB'"),
];

/// Flags of other tools, and the flags that may mean the same. The first that a command has wins.
#[rustfmt::skip]
const FLAGS: &[(&[&str], &[&str])] = &[
    (&["--memory", "--ram", "-m", "--mem-per-cpu"], &["mem"]),
    (&["--cpu", "--cores", "-c", "--cpus-per-task"], &["cpus"]),
    (&["--gres"], &["gpus"]),
    (&["--replicas", "--instances", "--ntasks", "--array", "--completions"], &["count"]),
    (&["--parallelism"], &["max-running"]),
    (&["--time", "-t"], &["time-limit", "deadline"]),
    (&["--cron"], &["schedule"]),
    (&["--job-name", "-J"], &["name"]),
    (&["--wrap", "--cmd", "--entrypoint"], &["command"]),
    (&["--dependency"], &["after"]),
    (&["-e"], &["env"]),
    (&["-u"], &["user"]),
    (&["-a", "-A"], &["all"]),
    (&["-n"], &["tail", "team"]),
    (&["--lines"], &["tail"]),
    (&["--namespace", "--account"], &["team"]),
    (&["--server", "--address", "--host", "-H", "--url", "--join", "--servers"], &["masters"]),
    (&["--kubeconfig", "--cluster", "--region"], &["context"]),
    (&["--json", "--format"], &["output"]),
    (&["--force", "-f"], &["yes", "force"]),
    (&["-w", "--watch", "--follow"], &["watch", "follow", "wait"]),
    (&["-c", "--container"], &["sidecar"]),
    (&["--data-dir"], &["work-dir"]),
    (&["--bind"], &["listen"]),
    (&["--token"], &["join-token-file"]),
    (&["--verbose", "-v", "--debug", "--log-level"], &["log"]),
];

/// Verbs that mean the same. The first that a noun has wins.
#[rustfmt::skip]
const VERBS: &[&[&str]] = &[
    &["list", "status", "ls", "ps", "get-contexts"],
    &["status", "show", "inspect", "list", "describe", "info", "get"],
    &[
        "delete", "remove", "destroy", "revoke", "kill", "teardown", "gone", "cancel", "rm", "stop",
    ],
    &["create", "set", "add", "new", "put"],
    &["rollback", "revert", "undo"],
    &["deactivate", "cordon"],
    &["reactivate", "uncordon", "undrain", "activate"],
    &["use", "use-context", "switch"],
    &["save", "backup", "create"],
];

pub fn tip(command: &str, word: &str) -> Option<&'static str> {
    let mut tips = TIPS.iter();
    let (.., tip) = tips.find(|(of, words, _)| *of == command && words.contains(&word))?;
    Some(tip)
}

pub fn flags_meant_by(word: &str) -> impl Iterator<Item = &'static str> {
    let rows = FLAGS.iter().filter(move |(words, _)| words.contains(&word));
    rows.flat_map(|(_, flags)| flags.iter().copied())
}

pub fn verbs_meant_by(word: &str) -> impl Iterator<Item = &'static str> {
    let rows = VERBS.iter().filter(move |verbs| verbs.contains(&word));
    rows.flat_map(|verbs| verbs.iter().copied())
}

/// Returns a tip for a value that a flag, given as `--listen <IP:PORT>`, has rejected.
pub fn value_tip(flag: &str, value: &str) -> Option<&'static str> {
    match flag.split_once(' ').unwrap_or((flag, "")) {
        ("<COUNT>", _) => Some("write the number last: 'caprock job scale web 3'"),
        ("--output", _) if matches!(value, "yaml" | "wide") => Some("'-o json' has every field"),
        ("--listen", _) => Some("write an IP address and a port, such as 0.0.0.0:5050"),
        _ => None,
    }
}
