//! Examples in the help of the most used commands.

use clap::Command;

/// What an example does, and the words that follow the command.
type Example = (&'static str, &'static str);

#[rustfmt::skip]
const EXAMPLES: &[(&str, &[Example])] = &[
    ("dev", &[
        ("Start three masters and an agent", ""),
        ("Start two agents, and keep the data for the next start", "--agents 2 --data-dir dev"),
        ("Test a scheduler while the masters fail", "--chaos --html chaos.html -- ./scheduler"),
    ]),
    ("login", &[
        ("Log in with a token from an administrator", "--masters m1 --join-token-file token"),
        ("Log in through the cluster's login provider", "--context prod --browser"),
    ]),
    ("cluster status", &[
        ("Check a cluster", "--masters m1,m2,m3"),
        ("Keep watching the cluster of the current context", "--watch"),
    ]),
    ("cluster events", &[
        ("Show what went wrong overnight", "--since 12h --severity warning"),
        ("Follow the events of a job", "--job web -f"),
    ]),
    ("cluster open", &[
        ("Admit the Mesos agents of a network", "10.1.0.0/16 --for mesos-agents"),
        ("Admit the scheduler of a machine", "10.2.0.5 --for frameworks,read --as marathon"),
        ("Admit the local clients of a gateway", "gateway/spark --for frameworks --as spark"),
    ]),
    ("cluster drill", &[
        ("Show that every master can lead", ""),
        ("Test real faults with your own scripts", "--break ./power-off --repair ./power-on"),
        ("Measure faults that you cause by hand", "--observe 10m --html drill.html"),
    ]),
    ("job submit", &[
        ("Queue 50 tasks", "--command date --count 50"),
        ("Run a project, and keep its result", "--workspace . --result model --command ./train"),
        ("Deploy a service, and wait until it is ready", "--wait web.yaml"),
    ]),
    ("job plan", &[("Show what a new version would change", "web.yaml --var tag=1.4")]),
    ("job list", &[
        ("List the unfinished jobs of a team", "--team shop"),
        ("List the failed jobs of one person", "--state failed --submitter ann"),
    ]),
    ("job status", &[
        ("Show job 17, and why it waits", "17"),
        ("Watch the update of a service", "web --watch"),
    ]),
    ("job logs", &[
        ("Follow the output of all instances", "web -f --tail 20"),
        ("Show what task 3 printed before it was restarted", "web --index 3 --previous"),
    ]),
    ("job port-forward", &[
        ("Open a notebook at http://127.0.0.1:8888", "notebook 8888"),
        ("Reach a named port of one instance", "web 9000 --port admin --index 2"),
    ]),
    ("job cp", &[
        ("Copy a directory into the current one", "train model ."),
        ("Copy a file of each task to losses/INDEX/loss", "sweep loss losses"),
    ]),
    ("job wait", &[("Wait up to an hour for two jobs", "17 18 --deadline 1h")]),
    ("job cancel", &[
        ("Stop and remove a service", "web"),
        ("Cancel your own queued jobs", "--state queued"),
        ("Stop one task, and let the others continue", "align --index 12"),
    ]),
    ("job scale", &[
        ("Run five instances", "web 5 --wait"),
        ("Add one instance", "web +1"),
    ]),
    ("job restart", &[("Replace the instances in a rolling update", "web --wait")]),
    ("job rollback", &[
        ("Undo the last update", "web --wait"),
        ("Return to a version from 'caprock job history'", "web --to 3"),
    ]),
    ("task run", &[
        ("Run a command, and print its output", "--command hostname"),
        ("Run it in a container", "--image debian:13 --mem 256MB --command env"),
    ]),
    ("task list", &[("List the running and completed tasks of Spark", "--framework spark --all")]),
    ("task exec", &[
        ("Open a shell in instance 3 of a service", "-it web.3 /bin/sh"),
        ("Run one command there", "web.3 ls -l"),
    ]),
    ("service resolve", &[("Print the addresses of a named port", "web --port http")]),
    ("secret set", &[
        ("Read the value from standard input", "db-password"),
        ("Read it from a file", "web-key --file tls.key"),
    ]),
    ("agent list", &[("List the agents of another cluster as JSON", "--context prod -o json")]),
    ("agent drain", &[("Stop an agent's tasks, and wait until none is left", "node7 --wait")]),
    ("quorum status", &[("Show the role and the lag of each master", "--masters m1,m2,m3")]),
    ("quorum recover", &[
        ("Show what a recovery would lose", "--data-dir /var/lib/caprock/master"),
        ("Recover, while that master is stopped", "--data-dir /var/lib/caprock/master --yes"),
    ]),
    ("team create", &[("Create a team whose tasks run as one Unix user", "shop --users shop")]),
    ("token create", &[
        ("Let ten agents join", "--role agent --uses 10"),
        ("Let a person log in", "--role operator --name ann"),
    ]),
    ("snapshot save", &[("Back up the state of the cluster", "/backup/caprock.snapshot")]),
];

/// Adds the examples to the commands below `parent`, whose words are `path`.
pub(super) fn add(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let path = path.trim_start();
        let Some((_, examples)) = EXAMPLES.iter().find(|(of, _)| *of == path) else {
            return add(command, path);
        };
        let header = command.get_styles().get_header();
        let mut text = format!("{header}Examples:{header:#}");
        for (purpose, words) in *examples {
            text += format!("\n  # {purpose}\n  caprock {path} {words}").trim_end();
        }
        if let Some(rest) = command.get_after_help() {
            text += &format!("\n\n{rest}");
        }
        command.after_help(text)
    })
}

#[cfg(test)]
mod tests {
    use super::EXAMPLES;
    use crate::cli::command;

    #[test]
    fn every_example_is_valid_and_in_both_forms_of_the_help() {
        let mut root = command();
        let mut parse = |line: &str| root.try_get_matches_from_mut(line.split_whitespace());
        for (path, examples) in EXAMPLES {
            for (_, words) in *examples {
                let line = format!("caprock {path} {words}");
                parse(&line).expect(&line);
                for flag in ["-h", "--help"] {
                    let help = parse(&format!("caprock {path} {flag}")).unwrap_err();
                    let help = help.to_string();
                    let (_, shown) = help.split_once("Examples:").expect(path);
                    let shown = Vec::from_iter(shown.split_whitespace()).join(" ");
                    assert!(shown.contains(line.trim_end()), "{help}");
                }
            }
        }
    }
}
