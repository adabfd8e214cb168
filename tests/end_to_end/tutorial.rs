//! Runs the commands of README.md and docs/tutorial.md as they are written.

use anyhow::{Context, Result, ensure};

use crate::own_machines::on_own_machines;
use crate::terminal::{Desk, blocks, repository};

/// Stands for the reader's user name in the tutorial.
const USER: &str = "ann";

/// A command of a page, and the output that the page shows.
#[derive(Debug, Default)]
struct Step {
    command: String,
    output: Vec<String>,
}

/// Splits a `console` block into its commands, which start with `$ ` and continue after `\`.
fn steps(block: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for line in block.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            let (command, output) = (command.to_owned(), Vec::new());
            steps.push(Step { command, output });
            continue;
        }
        let step = steps.last_mut().context("output before a command")?;
        match step.command.ends_with('\\') {
            true => step.command += &format!("\n{line}"),
            false => step.output.push(line.to_owned()),
        }
    }
    Ok(steps)
}

/// Returns whether a line that a page shows was printed. Words with digits are IDs, times and
/// sizes, so they match any such word. The real output may have more lines and more columns.
fn is_printed(shown: &str, output: &str) -> bool {
    let has_digit = |word: &str| word.contains(|letter: char| letter.is_ascii_digit());
    output.lines().any(|line| {
        let mut printed = line.split_whitespace();
        let mut words = shown.split_whitespace();
        words.all(|word| {
            let is_free = word == USER || word.contains("...");
            is_free || printed.any(|it| it == word || has_digit(it) && has_digit(word))
        })
    })
}

#[test]
fn shown_output_must_match_apart_from_numbers_and_additions() {
    let output = "ID NAME KIND STATE\n17 web service running\n";
    assert!(is_printed("3  web  running", output));
    for wrong in ["3 web failed", "web 3", "web STATE"] {
        assert!(!is_printed(wrong, output), "{wrong}");
    }
}

fn check(step: &Step, output: &str) -> Result<()> {
    for line in step.output.iter().filter(|it| !it.trim().is_empty()) {
        let command = &step.command;
        let found = is_printed(line, output);
        ensure!(found, "`{command}` did not print `{line}`:\n{output}");
    }
    Ok(())
}

#[test]
fn tutorial_commands_print_what_the_page_shows() -> Result<()> {
    let name = "tutorial::tutorial_commands_print_what_the_page_shows";
    on_own_machines(name, async {
        let mut desk = Desk::new()?;
        let home = desk.home.path().to_owned();
        let mut blocks = blocks("docs/tutorial.md")?.into_iter();
        let first = steps(&blocks.next().context("no code block")?.1)?.remove(0);
        let (cluster, _) = desk.cluster(&first.command).await?;
        check(&first, &cluster.output())?;
        let mut terminal = desk.terminal(&home)?;
        let mut transcript = String::new();
        for (language, text) in blocks {
            if language == "yaml" {
                let name = text.lines().next().and_then(|it| it.strip_prefix("# "));
                std::fs::write(home.join(name.context("a file without a name")?), &text)?;
                continue;
            }
            for step in steps(&text)? {
                let output = terminal.run(&step.command).await?;
                check(&step, &output)?;
                transcript += &output;
            }
        }
        // The comparison above accepts any number.
        for exact in ["0 squared is 0", "2 squared is 4"] {
            ensure!(transcript.contains(exact), "no {exact}:\n{transcript}");
        }
        Ok(())
    })
}

/// The terminals of these tests have `pipefail`, which the shell of a task lacks.
#[test]
fn job_of_the_tutorial_fails_if_its_program_does() -> Result<()> {
    let page = std::fs::read_to_string(repository("docs/tutorial.md"))?;
    let command = page
        .split('\'')
        .find(|it| it.starts_with("python3 main.py"));
    let script = format!("python3() {{ false; }}; {}", command.context("no command")?);
    let directory = tempfile::tempdir()?;
    let mut shell = std::process::Command::new("sh");
    let status = shell
        .args(["-c", &script])
        .current_dir(&directory)
        .status()?;
    assert_eq!(status.code(), Some(1), "{script}");
    Ok(())
}

#[test]
fn readme_commands_succeed() -> Result<()> {
    on_own_machines("tutorial::readme_commands_succeed", async {
        let mut desk = Desk::new()?;
        let home = desk.home.path().to_owned();
        let blocks = blocks("README.md")?;
        let project = home.join("examples/project");
        std::fs::create_dir_all(&project)?;
        for name in ["pipeline.yaml", "prepare.py", "train.py"] {
            let original = repository("examples/project").join(name);
            std::fs::copy(original, project.join(name))?;
        }
        let shown = blocks.iter().find(|(language, _)| language == "yaml");
        let file = std::fs::read_to_string(project.join("pipeline.yaml"))?;
        ensure!(file.ends_with(&shown.context("no job file")?.1), "{file}");
        let is_dev = |line: &&str| line.starts_with("caprock dev");
        let mut blocks = blocks.iter().map(|(_, text)| text);
        let dev = blocks.find_map(|text| text.lines().find(is_dev));
        let (_cluster, export) = desk.cluster(dev.context("no `caprock dev`")?).await?;
        let mut terminal = desk.terminal(&home)?;
        terminal.run(&export).await?;
        let commands = blocks.next().context("no commands after `caprock dev`")?;
        ensure!(commands.contains("caprock job"), "{commands}");
        for command in commands.replace("\\\n", "").lines() {
            if command.starts_with("caprock ui") {
                let mut own = desk.terminal(&home)?;
                own.type_in(&format!("{export}\n{command}"))?;
                own.wait_for("/#/?code=").await;
            } else {
                terminal.run(command).await?;
            }
        }
        let model = std::fs::read_to_string(project.join("model/line.txt"))?;
        assert_eq!(model, "y = 3.00x + 2.00\n");
        Ok(())
    })
}
