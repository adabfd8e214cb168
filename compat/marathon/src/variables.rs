//! Recreates the environment variables that Marathon sets, by exporting them in shell commands
//! or, without a shell, through `port_variables`.

use std::collections::{BTreeMap, BTreeSet};

use crate::Job;
use crate::app::set_in;
use crate::ports::Ports;
use crate::source::Source;

/// The variables that Marathon sets and that are unset or have a different value in a job.
#[derive(Debug)]
pub(crate) struct Variables {
    /// The shell expression for each name.
    values: BTreeMap<String, String>,
    /// The port that an expression stands for, unless it is mapped to another one in the container.
    ports: BTreeMap<String, String>,
    /// The variables that a program may read although the command does not mention them.
    implicit: BTreeSet<String>,
    /// The variables that the app sets itself.
    own: BTreeSet<String>,
    pub has_port_names: bool,
}

impl Variables {
    pub fn new(id: &str, ports: &Ports, has_port_names: bool, job: &Job) -> Self {
        let constants = [
            ("HOST", "${MESOS_AGENT_ENDPOINT%:*}".to_owned()),
            ("MESOS_TASK_ID", "$MESOS_EXECUTOR_ID".to_owned()),
            ("MARATHON_APP_ID", format!("'{}'", id.replace('\'', ""))),
        ];
        let mut values = BTreeMap::from(constants.map(|(name, value)| (name.to_owned(), value)));
        let (mut implicit, mut numbers) = (BTreeSet::new(), Vec::new());
        let mut unmapped = BTreeMap::new();
        for (index, port) in ports.all.iter().enumerate() {
            let by_index = format!("PORT{index}");
            let by_name = format!("PORT_{}", port.name.to_ascii_uppercase().replace('-', "_"));
            // Marathon's variables always hold the port number on the agent, not the one in the
            // container.
            let number = match (has_port_names, port.container) {
                (false, _) => format!("${by_index}"),
                (true, None) => format!("${by_name}"),
                (true, Some(_)) => format!("$HOST_{by_name}"),
            };
            if port.container.is_none() {
                let name = if has_port_names {
                    &port.name
                } else {
                    &by_index
                };
                unmapped.insert(number.clone(), name.clone());
            }
            let mut names: Vec<String> =
                port.requested.iter().map(|n| format!("PORT_{n}")).collect();
            if port.container.is_some() {
                names.extend([by_index, by_name]);
            }
            if index == 0 {
                let is_used = port.container.is_none() && !ports.is_default;
                implicit.extend(is_used.then(|| "PORT".to_owned()));
                names.push("PORT".to_owned());
            }
            values.extend(names.into_iter().map(|name| (name, number.clone())));
            numbers.push(number);
        }
        values.insert("PORTS".to_owned(), numbers.join(","));
        let own = ["env", "secrets"]
            .into_iter()
            .filter_map(|it| job.get(it)?.as_object());
        let own: BTreeSet<String> = own.flat_map(|map| map.keys().cloned()).collect();
        implicit.retain(|name| !own.contains(name));
        Self {
            values,
            ports: unmapped,
            implicit,
            own,
            has_port_names,
        }
    }

    /// Notes that the app listens on its first port, even if it has not declared one.
    pub fn expect_port(&mut self) {
        let is_dynamic = self
            .values
            .get("PORT")
            .is_some_and(|it| it.starts_with("$PORT"));
        if is_dynamic && !self.own.contains("PORT") {
            self.implicit.insert("PORT".to_owned());
        }
    }

    pub fn for_task(&self, app: &Source<'_>, command: &str) -> String {
        let used = self.used_in(command);
        let is_lost =
            |name: &&String| name.starts_with("MARATHON_") && !self.values.contains_key(*name);
        for name in used.iter().filter(is_lost) {
            app.note(
                "cmd",
                format!("${name} is not set for jobs: add it to 'env'"),
            );
        }
        self.export(used.union(&self.implicit), command)
    }

    pub fn for_check(&self, command: &str) -> String {
        self.export(self.used_in(command).iter(), command)
    }

    /// Sets the port variables of a program that no shell starts. It may read any of them.
    pub fn without_shell(&self, job: &mut Job) {
        for (name, value) in self.values.iter().filter(|it| !self.own.contains(it.0)) {
            if let Some(port) = self.ports.get(value).filter(|_| name != "PORTS") {
                set_in(job, "port_variables", name, port.as_str());
            }
        }
    }

    /// Returns the variables that a command reads as `$NAME` or `${NAME}`.
    fn used_in(&self, command: &str) -> BTreeSet<String> {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let starts = command.split('$').skip(1);
        let names = starts.filter_map(|rest| rest.trim_start_matches('{').split(is_end).next());
        let names = names.filter(|name| !self.own.contains(*name));
        names.map(str::to_owned).collect()
    }

    fn export<'a>(&self, names: impl Iterator<Item = &'a String>, command: &str) -> String {
        let assignment = |name| Some(format!("{name}={}", self.values.get(name)?));
        let assignments: Vec<String> = names.filter_map(assignment).collect();
        match assignments.is_empty() {
            true => command.to_owned(),
            false => format!("export {}; {command}", assignments.join(" ")),
        }
    }
}
