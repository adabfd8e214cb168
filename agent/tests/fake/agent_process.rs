//! The agent with few flags, and its launcher, as one small program.
//!
//! `agent-under-test agent MASTER PORT WORK_DIR [FLAG...]` | `agent-under-test launch ARGUMENT...`

use std::process::ExitCode;

use caprock_agent::{AgentConfig, Signals, launcher, run};
use clap::{Args, Command, FromArgMatches};

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    match arguments.next() {
        Some(word) if word == "launch" => launcher::main(arguments),
        Some(word) if word == "agent" => {
            let words: Vec<String> = arguments
                .filter_map(|argument| argument.into_string().ok())
                .collect();
            agent(&words)
        }
        _ => ExitCode::FAILURE,
    }
}

fn agent(words: &[String]) -> ExitCode {
    let [master, port, work_dir, flags @ ..] = words else {
        return ExitCode::FAILURE;
    };
    let command = AgentConfig::augment_args(Command::new("agent").no_binary_name(true));
    // A test that names no registry must not reach Docker Hub.
    let command = command.mut_arg("docker_registry", |flag| {
        flag.default_value("registry.invalid")
    });
    // Tests of limits ask for them. The others give their tasks less memory than they use.
    let command = command.mut_arg("isolation", |flag| {
        flag.default_value("posix/cpu,posix/mem")
    });
    // The fake master has no TLS, and the tests have no logins.
    let command = command.mut_arg("open", |flag| flag.default_values(["0.0.0.0/0", "::/0"]));
    let given = AgentConfig::from_arg_matches(&command.get_matches_from(flags));
    let config = AgentConfig {
        masters: vec![master.clone()],
        listen: format!("127.0.0.1:{port}").parse().expect("a port"),
        work_dir: work_dir.into(),
        resources: Some("cpus:4;mem:1024;disk:1024;ports:[31000-32000]".into()),
        hostname: Some("localhost".into()),
        switch_user: flags.iter().any(|flag| flag == "--switch-user=true"),
        ..given.expect("good flags")
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    match runtime.block_on(async { run(config, Signals::listen()?).await }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("agent: {error:#}");
            ExitCode::FAILURE
        }
    }
}
