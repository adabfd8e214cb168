//! The jobs that `caprock job submit` and `plan` send: files with their variables, scripts, and
//! flags.

mod values;

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail, ensure};
use caprock_job_file::sbatch::Credentials;
use caprock_jobs::Spec;
use caprock_jobs::spec::{Health, Omitted, dotenv};
use caprock_process::source;

use super::file::{self, Parsed, Settings};
use super::script::{self, Script, Submitter};
use crate::cli::job::{DefinitionFlags, FieldFlags};

/// Returns the jobs that the flags describe, whose users may still be empty. A script also has
/// credentials, for [`super::owner::give_credentials`].
pub fn read(flags: &DefinitionFlags) -> anyhow::Result<(Vec<Spec>, Credentials)> {
    let (specs, credentials) = read_sources(flags)?;
    for fetch in specs.iter().flat_map(|spec| &spec.fetch) {
        crate::cmd::fetch_flag::check(&fetch.uri)?;
    }
    Ok((specs, credentials))
}

fn read_sources(flags: &DefinitionFlags) -> anyhow::Result<(Vec<Spec>, Credentials)> {
    let user = flags.owner.all.user.as_deref().unwrap_or_default();
    let script = Script::read(&flags.files)?;
    ensure!(
        script.is_some() || flags.fields.typed.export.is_none(),
        "--export applies only to scripts: pass --env NAME=VALUE"
    );
    // The words after a script are its arguments.
    let count = if script.is_some() { 1 } else { usize::MAX };
    let paths = flags.files.iter().take(count).chain(&flags.variable_files);
    let paths = paths.chain(&flags.fields.typed.environment_files);
    let paths = paths.chain(&flags.fields.typed.values_file);
    ensure!(
        paths.filter(|path| path.as_os_str() == "-").count() < 2,
        "standard input can be read only once: pass the other file by its name"
    );
    if flags.files.is_empty() {
        ensure!(
            flags.variables.is_empty() && flags.variable_files.is_empty(),
            "variables apply only to job files: pass a file, or use --env"
        );
        let program = flags.command.as_ref().or(flags.fields.all.image.as_ref());
        let name = Spec::default_name(program.map_or("", String::as_str));
        let mut spec = Spec::new(&name, flags.command.as_deref().unwrap_or_default());
        spec.count_omitted = Omitted(true);
        user.clone_into(&mut spec.user);
        apply(&flags.fields.all, &mut spec)?;
        return Ok((vec![spec], Credentials::default()));
    }
    if let Some(script) = script {
        let (mut spec, credentials) = of_script(&script, flags)?;
        user.clone_into(&mut spec.user);
        return Ok((vec![spec], credentials));
    }
    let settings = Settings::read(&flags.variable_files, &flags.variables)?;
    let Parsed {
        mut specs,
        warnings,
    } = file::read_all(&flags.files, user, &settings)?;
    for warning in warnings {
        eprintln!("warning: {}", crate::output::visible(&warning));
    }
    ensure!(
        flags.owner.typed.user.is_none() || specs.iter().any(|spec| spec.user == user),
        "--user is the default for jobs without 'user', and every job here names another user: \
         remove the flag or the field"
    );
    for flag in &flags.fields.inherited {
        let variable = flag.replace('-', "_").to_uppercase();
        eprintln!("warning: CAPROCK_{variable} does not apply to job files; pass --{flag} instead");
    }
    match &mut specs[..] {
        _ if flags.fields.typed == FieldFlags::default() => {}
        [only] => apply(&flags.fields.typed, only)?,
        several => bail!(
            "flags such as --name and --image change one job, and there are {}: submit the job \
             alone, or use variables in the file and --var",
            several.len()
        ),
    }
    Ok((specs, Credentials::default()))
}

/// Returns the job of a script. Flags override its `#SBATCH` lines.
fn of_script(script: &Script, flags: &DefinitionFlags) -> anyhow::Result<(Spec, Credentials)> {
    ensure!(
        flags.variables.is_empty() && flags.variable_files.is_empty(),
        "variables apply only to job files: pass arguments or --env to a script"
    );
    let fields = &flags.fields.all;
    let (spec, credentials, warnings) = script.job(&Submitter::current()?, fields, |spec| {
        spec.count_omitted = Omitted(true);
        apply(fields, spec).with_context(|| format!("cannot submit the script '{}'", script.name()))
    })?;
    for warning in warnings {
        eprintln!("warning: {}", crate::output::visible(&warning));
    }
    Ok((spec, credentials))
}

/// Applies flags to a job, and checks the result. A flag replaces a single value, and adds to a
/// list or a map.
fn apply(flags: &FieldFlags, spec: &mut Spec) -> anyhow::Result<()> {
    put(&mut spec.name, flags.name.clone());
    put(&mut spec.image, flags.image.clone().map(Some));
    put(&mut spec.cpus, flags.cpus);
    put(&mut spec.mem, flags.mem);
    put(&mut spec.disk, flags.disk);
    put(&mut spec.gpus, flags.gpus);
    put(&mut spec.ports, flags.ports);
    if let Some(warning) = flags.ports.and_then(file::ports_warning) {
        eprintln!("warning: --ports: {warning}");
    }
    let values = values::read(flags)?;
    if !values.is_empty() {
        // A definition that was read from the cluster has the count of its own values.
        if !spec.values.is_empty() {
            spec.count = 1;
        }
        spec.values = values.into();
    }
    if let Some(count) = flags.count {
        ensure!(
            spec.values.is_empty(),
            "--count: the job has one task for each of its values: pass --values instead"
        );
        (spec.count, spec.array) = (count, None);
        spec.count_omitted = Omitted(false);
    }
    if let Some(indexes) = &flags.array {
        spec.set_array(indexes.clone());
    }
    put(&mut spec.retries, flags.retries);
    put(&mut spec.priority, flags.priority);
    put(&mut spec.max_running, flags.max_running);
    put(&mut spec.max_failures, flags.max_failures);
    put(&mut spec.backoff, flags.backoff.map(Some));
    put(&mut spec.time_limit, flags.time_limit.map(Some));
    put(&mut spec.warn_before, flags.warn_before.map(Some));
    put(&mut spec.duration, flags.duration.map(Some));
    put(&mut spec.schedule, flags.schedule.clone().map(Some));
    put(&mut spec.time_zone, flags.time_zone.clone().map(Some));
    put(&mut spec.role, flags.role.clone().map(Some));
    put(&mut spec.workspace, flags.workspace.clone().map(Some));
    spec.results.extend_from_slice(&flags.results);
    spec.inputs.extend_from_slice(&flags.inputs);
    if let Some(directory) = &flags.chdir {
        spec.work_dir = Some(work_dir(directory, spec)?);
    }
    if let Some(path) = &flags.output_file {
        spec.output = (path != "-").then(|| path.clone());
    }
    put(&mut spec.overlap, flags.overlap.then_some(Some(true)));
    spec.preemptible |= flags.preemptible;
    spec.gang |= flags.gang;
    spec.ends_with_rank_0 |= flags.ends_with_rank_0;
    spec.after.extend_from_slice(&flags.after);
    spec.constraints.extend_from_slice(&flags.constraints);
    spec.fetch
        .extend(flags.fetch.iter().cloned().map(Into::into));
    add_environment(flags, spec)?;
    add_pairs("--secret-env", &flags.secret_variables, &mut spec.secrets)?;
    add_pairs("--label", &flags.labels, &mut spec.labels)?;
    apply_to_service(flags, spec)?;
    if let Err(problem) = file::check(spec) {
        match flag_of(problem.field) {
            Some(flag) => bail!("--{flag}: {}", problem.text),
            None => bail!("with these flags, the job is invalid: {problem}"),
        }
    }
    Ok(())
}

/// Returns the `work_dir` for `--chdir`.
fn work_dir(directory: &str, spec: &Spec) -> anyhow::Result<String> {
    if spec.uses_store() {
        return Ok(directory.to_owned());
    }
    let absolute = script::absolute(directory)?;
    // As in Slurm, a script assumes a shared file system, and starts in the current directory.
    ensure!(
        spec.slurm.is_some() || directory.starts_with(['/', '~', '$']),
        "--chdir {directory} names a directory of this machine, which agents may not have: send it \
         with --workspace {directory}, or on a shared file system pass --chdir {absolute}"
    );
    Ok(absolute)
}

fn apply_to_service(flags: &FieldFlags, spec: &mut Spec) -> anyhow::Result<()> {
    let (http, command) = (flags.health_http.clone(), flags.health_command.clone());
    let is_checked = http.is_some() || flags.health_tcp || command.is_some();
    if flags.service {
        spec.service.get_or_insert_default();
    }
    let Some(service) = &mut spec.service else {
        ensure!(
            !is_checked,
            "only a service has a health check: add --service"
        );
        return Ok(());
    };
    // Otherwise the leader would ignore the count that the user has just asked for.
    service.keep_count &= flags.count.is_none();
    if is_checked {
        let old = service.health.take().unwrap_or_default();
        service.health = Some(Health {
            port: old.port.clone().filter(|_| command.is_none()),
            http,
            tcp: flags.health_tcp,
            command,
            ..old
        });
    }
    Ok(())
}

fn put<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn add_environment(flags: &FieldFlags, spec: &mut Spec) -> anyhow::Result<()> {
    let mut values = BTreeMap::new();
    for path in &flags.environment_files {
        let (name, text) = source::read_argument(path)?;
        // A failed export must not start the job without its settings.
        ensure!(
            !text.trim().is_empty(),
            "{name} is empty: write lines such as NAME=value, or a comment to set no variable"
        );
        let file = dotenv::parse(&text).map_err(|mistake| anyhow!("{name}{mistake}"))?;
        for warning in &file.warnings {
            let text = format!("{name}: {warning}");
            eprintln!("warning: {}", crate::output::visible(&text));
        }
        values.extend(file.values);
    }
    values.extend(crate::cmd::env_flag::parse(&flags.environment)?);
    let variables = values.into_iter().map(|(name, value)| (name, value.into()));
    spec.env.extend(variables);
    Ok(())
}

fn add_pairs(
    flag: &str,
    texts: &[String],
    map: &mut BTreeMap<String, String>,
) -> anyhow::Result<()> {
    for text in texts {
        let Some((name, value)) = text.split_once('=') else {
            bail!("{flag} '{text}' is not NAME=VALUE");
        };
        map.insert(name.to_owned(), value.to_owned());
    }
    Ok(())
}

/// Returns the flag that sets a field, if there is one.
fn flag_of(field: &str) -> Option<String> {
    let flag = match field {
        "constraints" => "constraint".to_owned(),
        "labels" => "label".to_owned(),
        "results" => "result".to_owned(),
        "inputs" => "input-from".to_owned(),
        "work_dir" => "chdir".to_owned(),
        "output" => "output-file".to_owned(),
        "secrets" => "secret-env".to_owned(),
        _ => field.replace("service.", "").replace(['.', '_'], "-"),
    };
    let all = <DefinitionFlags as clap::Args>::augment_args(clap::Command::new("job"));
    let mut known = all.get_arguments().filter_map(clap::Arg::get_long);
    known.any(|long| long.starts_with(&flag)).then_some(flag)
}

#[cfg(test)]
mod tests;
