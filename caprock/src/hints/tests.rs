//! Typical mistakes of new users, and the hints that they get.

use super::*;

/// A command line, and a text that its error must contain.
#[rustfmt::skip]
const MISTAKES: &[(&str, &str)] = &[
    // Kubernetes
    ("get pods", "'caprock task list'"),
    ("apply -f web.yaml", "'caprock job submit FILE'"),
    ("describe pod web", "'caprock job status JOB'"),
    ("logs web", "'caprock job logs JOB'"),
    ("delete deployment web", "'caprock job cancel JOB'"),
    ("rollout undo web", "'rollback'"),
    ("drain node7", "'caprock agent drain'"),
    ("agent cordon node7", "'caprock agent deactivate'"),
    ("config use-context prod", "'caprock context'"),
    ("context use-context prod", "'caprock context use'"),
    ("job submit -f web.yaml", "without a flag"),
    ("job scale web --replicas=3", "'caprock job scale web 3'"),
    ("job scale 3 web", "'caprock job scale web 3'"),
    ("job submit --command sleep 100", "quote a command"),
    ("job list -n shop", "'--team'"),
    ("task list -A", "'--all'"),
    ("task list -w", "'--watch'"),
    ("task list -o wide", "'-o json'"),
    ("top nodes", "--agent"),
    ("secret create db", "'caprock secret set'"),
    ("secret set db hunter2", "standard input"),
    ("port-forward web 8080", "caprock job port-forward"),
    ("expose web", "'caprock service resolve NAME'"),
    // Docker
    ("ps", "'caprock job list'"),
    ("run nginx", "--image debian:13"),
    ("run --name hello", "--command 'echo hi'"),
    ("run -it debian bash", "'caprock task exec -it TASK'"),
    ("run -d --command true", "'caprock job submit"),
    ("run --rm --command true", "always removed"),
    ("run -p 80:80 --command true", "$PORT0"),
    ("run -e A=1 --command true", "'--env'"),
    ("run --memory 1g --command true", "'--mem'"),
    ("volume ls", "'caprock volume list'"),
    ("task rm web", "'caprock task kill'"),
    ("task kill web --force", "'--yes'"),
    ("stats", "'caprock task top'"),
    // Nomad
    ("agent -dev", "'caprock dev'"),
    ("node status", "'caprock agent list'"),
    ("alloc logs 3f2a", "'caprock task list'"),
    ("job stop web", "'caprock job cancel JOB'"),
    ("job revert web 1", "'caprock job rollback'"),
    ("job status", "'caprock job list'"),
    ("status web", "'caprock job status JOB'"),
    ("job list -json", "'-o json'"),
    ("job list -address=http://m1:5050", "'--masters'"),
    ("agent drain -enable node7", "omit it"),
    ("run web.yaml", "'caprock job submit FILE'"),
    // Slurm and Mesos
    ("sbatch train.sh", "'caprock job submit FILE'"),
    ("squeue", "'caprock job list'"),
    ("job submit --wrap hostname", "'--command'"),
    ("job submit --command true --ntasks 10", "'--count'"),
    ("job submit --command true --gres gpu:1", "'--gpus'"),
    ("job submit --command true --time 60", "'--time-limit'"),
    ("job submit --command true --partition gpu", "--constraint"),
    ("master --zk zk://a/mesos", "--quorum"),
    ("agent --master zk://a/mesos", "list the masters"),
    // Typos and word order
    ("stauts", "'caprock cluster status'"),
    ("jobs", "'caprock job list'"),
    ("job sumbit web.yaml", "'caprock job submit'"),
    ("job web", "a verb follows 'caprock job': submit,"),
    ("job list --mastres m1", "'--masters'"),
    ("--masters m1 job list", "flags follow the verb"),
    ("agent --masters m1 list", "flags follow the verb: use 'caprock agent list "),
    ("agent --masters=m1 drain node7", "flags follow the verb: use 'caprock agent drain "),
    ("explain job web", "'caprock task explain'"),
    ("master start", "'caprock dev'"),
    ("quota set db cpus:8", "--limits"),
    // Units and addresses
    ("events --since 10", "such as 90s"),
    ("run --command true --deadline 01:00", "HH:MM:SS"),
    ("run --command true --mem 1gig", "512MB or 2Gi"),
    ("run --command true --cpus 50%", "0.5 or 500m"),
    ("status --masters 5050", "such as 10.0.0.1:5050"),
    ("master --listen 5050", "0.0.0.0:5050"),
];

fn error_of(line: &str) -> String {
    let line = format!("caprock {line}");
    let words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
    match cli::command().try_get_matches_from(aliases::expand(words.iter().cloned())) {
        Ok(_) => "accepted".to_owned(),
        Err(error) => add(error, words.into_iter()).to_string(),
    }
}

#[test]
fn typical_mistakes_get_a_useful_hint() {
    let errors = MISTAKES
        .iter()
        .map(|(line, hint)| (line, hint, error_of(line)));
    let wrong = errors.filter(|(_, hint, error)| !error.contains(**hint));
    let wrong: Vec<_> = wrong
        .map(|(line, _, error)| format!("{line}: {error}"))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_habit_is_still_an_error_and_gets_its_tip() {
    let mut wrong = Vec::new();
    for (command, words, tip) in habits::TIPS {
        for word in *words {
            let line = match *word {
                habits::NOTHING => (*command).to_owned(),
                habits::OPERAND => format!("{command} x y"),
                word => format!("{command} {word} x"),
            };
            let error = error_of(&line);
            if !error.contains(tip) || error.matches("tip:").count() != 1 {
                wrong.push(format!("{line}: {error}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn unrelated_flag_is_not_suggested() {
    for line in [
        "task status web --tail 5",
        "job list --colour",
        "task kill web --signal 9",
    ] {
        let error = error_of(line);
        assert!(
            !error.contains("tip:") && !error.contains("ca-file"),
            "{error}"
        );
    }
}
