//! Replaces the directory in a job's `workspace` with the name of its tree, and uploads it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use caprock_client::ClientError;
use caprock_client::upload::{Owner, Selection, UploadError, Uploader, Workspace};
use caprock_jobs::Spec;
use caprock_jobs::spec::INPUTS_DIRECTORY;
pub(super) use caprock_trees::size_text;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::{WAIT_TIMEOUT, plain};
use crate::cli::Target;
use crate::output::visible;

const IGNORED_SHOWN: usize = 12;

/// The files that one or more jobs of a submission get.
pub struct Directory {
    /// As the user has written it.
    name: String,
    /// The canonical path, and the results that exist in it.
    identity: (PathBuf, Vec<String>),
    selection: Arc<Selection>,
    /// Positions in the submission.
    jobs: Vec<usize>,
}

/// Selects the files of each workspace and reports them. This needs no cluster.
pub fn select(specs: &[Spec]) -> anyhow::Result<Vec<Directory>> {
    let mut directories: Vec<Directory> = Vec::new();
    for (position, spec) in specs.iter().enumerate() {
        let name = spec.workspace.as_ref();
        let Some(name) = name.filter(|_| spec.workspace_tree().is_none()) else {
            continue;
        };
        let context = || format!("cannot use the workspace '{name}' of job '{}'", spec.name);
        let identity = identify(name, &spec.results).with_context(context)?;
        let mut known = directories.iter().position(|it| it.identity == identity);
        if known.is_none() {
            let selection = Selection::workspace(&identity.0, &identity.1).with_context(context)?;
            // A downloaded result makes no difference if an ignore file names it too.
            known = directories.iter().position(|it| {
                it.identity.0 == identity.0 && it.selection.ignored() == selection.ignored()
            });
            if known.is_none() {
                directories.push(Directory {
                    name: name.clone(),
                    selection: Arc::new(selection),
                    identity,
                    jobs: Vec::new(),
                });
            }
        }
        let index = known.unwrap_or(directories.len() - 1);
        check(spec, &directories[index].selection).with_context(context)?;
        directories[index].jobs.push(position);
    }
    for directory in &directories {
        eprintln!("{}", visible(&directory.summary()));
        if let Some(obstacle) = &directory.selection.checkout().obstacle {
            let text = format!("only ignore files have chosen these files: {obstacle}");
            eprintln!("warning: {}", visible(&text));
        }
    }
    Ok(directories)
}

fn identify(name: &str, results: &[String]) -> anyhow::Result<(PathBuf, Vec<String>)> {
    ensure!(
        !name.is_empty(),
        "it is empty: name a directory, such as '.'"
    );
    let path = match Path::new(name).canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!("there is no such directory"),
        other => other?,
    };
    ensure!(
        path.is_dir(),
        "it is a file: name the directory that contains it"
    );
    // Jobs with different results share a tree, unless one of them has been downloaded.
    let exists = |result: &&String| path.join(result).symlink_metadata().is_ok();
    let present = results.iter().filter(exists).cloned().collect();
    Ok((path, present))
}

fn check(spec: &Spec, selection: &Selection) -> anyhow::Result<()> {
    ensure!(
        selection.files() > 0 || selection.ignored().is_empty(),
        "all of its files are ignored: include some with lines such as !NAME in .caprockignore"
    );
    // A job with results finds those of its previous attempt there.
    let own = format!("{INPUTS_DIRECTORY}/{}", spec.name);
    let is_blocked = !spec.results.is_empty() && !selection.has_directory(INPUTS_DIRECTORY);
    let taken = if is_blocked || !spec.inputs.is_empty() {
        Some(INPUTS_DIRECTORY)
    } else {
        (!spec.results.is_empty()).then_some(own.as_str())
    };
    if let Some(path) = taken.filter(|path| selection.contains(path)) {
        bail!(
            "it contains '{path}', where the job receives stored results: rename that, or add \
             /{path} to .caprockignore"
        );
    }
    Ok(())
}

/// Names each workspace without sending it, for a plan, which does not depend on times.
pub async fn name_all(
    directories: &[Directory],
    specs: &mut [Spec],
    target: &Target,
) -> anyhow::Result<()> {
    let uploader = Uploader::new(target.masters.clone(), target.timeout);
    for directory in directories {
        let owner = owner_of(&specs[directory.jobs[0]]);
        let keeps_commits = match uploader.check_size(&directory.selection, &owner).await {
            Ok(keeps_times) => keeps_times,
            // A user may be allowed to plan, but not to upload.
            Err(UploadError::Cluster(ClientError::Status { status: 403, .. })) => false,
            Err(error) => return Err(directory.explain(error)),
        };
        let workspace = directory.read(false).await?;
        for position in &directory.jobs {
            directory.enter_into(&mut specs[*position], &workspace, keeps_commits);
        }
    }
    Ok(())
}

/// Uploads each workspace for each of its owners, unless the cluster would refuse one of them.
pub async fn upload_all(
    directories: &[Directory],
    specs: &mut [Spec],
    target: &Target,
) -> anyhow::Result<()> {
    if directories.is_empty() {
        return Ok(());
    }
    let uploader = Uploader::new(target.masters.clone(), target.timeout.max(WAIT_TIMEOUT));
    let mut uploads = Vec::new();
    for directory in directories {
        let jobs = directory.jobs.iter();
        let owners: BTreeSet<Owner> = jobs.map(|position| owner_of(&specs[*position])).collect();
        let first = owner_of(&specs[directory.jobs[0]]);
        let checked = uploader.check_size(&directory.selection, &first).await;
        let keeps_times = checked.map_err(|error| directory.explain(error))?;
        let workspace = directory.read(keeps_times).await?;
        for owner in owners {
            uploads.push((directory, workspace.clone(), owner));
        }
    }
    // The first upload checks itself before it sends anything.
    for (directory, workspace, owner) in uploads.iter().skip(1) {
        let checked = uploader.check(workspace, owner).await;
        checked.map_err(|error| directory.explain(error))?;
    }
    for (directory, mut workspace, owner) in uploads {
        let sent = upload(&uploader, &mut workspace, &owner).await;
        let outcome = match sent.map_err(|error| directory.explain(error))? {
            0 => "already uploaded".to_owned(),
            sent => format!("uploaded {}", size_text(sent)),
        };
        eprintln!("workspace {}: {outcome}", visible(&directory.name));
        for position in &directory.jobs {
            if owner_of(&specs[*position]) == owner {
                let keeps_commits = workspace.id().has_times();
                directory.enter_into(&mut specs[*position], &workspace, keeps_commits);
            }
        }
    }
    Ok(())
}

fn owner_of(spec: &Spec) -> Owner {
    let team = spec.team.as_deref().or_else(|| crate::teams::named());
    Owner {
        team: team.map(str::to_owned),
        user: spec.user.clone(),
    }
}

/// Uploads with a progress bar, which only a terminal shows.
async fn upload(
    uploader: &Uploader,
    workspace: &mut Workspace,
    owner: &Owner,
) -> Result<u64, UploadError> {
    let template = "uploading [{bar:30}] {msg}, {eta} left";
    let style = ProgressStyle::with_template(template);
    let bar = ProgressBar::new(0)
        .with_style(style.expect("the template is constant and well-formed"))
        .with_finish(ProgressFinish::AndClear);
    let show = |sent: u64, expected: u64| {
        bar.set_length(expected);
        bar.set_position(sent);
        bar.set_message(format!("{} of {}", size_text(sent), size_text(expected)));
    };
    uploader.upload(workspace, owner, &show).await
}

impl Directory {
    fn enter_into(&self, spec: &mut Spec, workspace: &Workspace, keeps_commits: bool) {
        spec.workspace = Some(workspace.id().to_string());
        let checkout = self.selection.checkout();
        spec.commit = checkout.commit.clone().filter(|_| keeps_commits);
        spec.dirty = keeps_commits && checkout.is_dirty;
    }

    async fn read(&self, keeps_times: bool) -> anyhow::Result<Workspace> {
        let workspace = Workspace::read(Arc::clone(&self.selection), keeps_times).await;
        workspace.with_context(|| format!("cannot use the workspace '{}'", self.name))
    }

    fn summary(&self) -> String {
        let (files, size) = (self.selection.files(), size_text(self.selection.size()));
        let plural = if files == 1 { "" } else { "s" };
        let mut text = format!("workspace {}: {files} file{plural}, {size}", self.name);
        let ignored = self.selection.ignored();
        if !ignored.is_empty() {
            let shown = ignored.iter().take(IGNORED_SHOWN);
            let shown: Vec<_> = shown.map(|path| path.to_string_lossy()).collect();
            text = format!("{text}; ignored: {}", shown.join(", "));
        }
        if ignored.len() > IGNORED_SHOWN {
            text = format!("{text} and {} more", ignored.len() - IGNORED_SHOWN);
        }
        text
    }

    fn explain(&self, error: UploadError) -> anyhow::Error {
        let error = match error {
            UploadError::Files(error) => anyhow::Error::from(error),
            UploadError::Cluster(error) => plain(error),
            UploadError::TooLarge(reason) => anyhow!(
                "{}. Its largest files are {}",
                reason.trim_end().trim_end_matches('.'),
                visible(&self.selection.largest())
            ),
        };
        error.context(format!("cannot upload the workspace '{}'", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(files: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in files {
            let path = directory.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "*.log\n").unwrap();
        }
        directory
    }

    fn job(name: &str, directory: &Path, results: &[&str], inputs: &[&str]) -> Spec {
        let mut spec = Spec::new(name, "true");
        spec.workspace = Some(directory.display().to_string());
        spec.results = results.iter().map(|it| (*it).to_owned()).collect();
        spec.inputs = inputs.iter().map(|it| (*it).to_owned()).collect();
        spec
    }

    #[test]
    fn jobs_share_a_directory_unless_a_result_of_one_is_in_it() {
        let project = project(&["a.py", "a.log", ".gitignore", "model/old.log"]);
        let path = project.path();
        let specs = [
            job("a", path, &["out"], &[]),
            job("b", &path.join("model/.."), &["report"], &[]),
            Spec::new("without", "true"),
            job("c", path, &["model"], &[]),
            job("d", path, &["a.log"], &[]),
        ];
        let directories = select(&specs).unwrap();
        let jobs: Vec<_> = directories.iter().map(|it| it.jobs.clone()).collect();
        assert_eq!(jobs, [vec![0, 1, 4], vec![3]]);
        let summary = directories[1].summary();
        assert!(summary.contains(": 2 files, "), "{summary}");
        assert!(summary.contains("; ignored: a.log, model,"), "{summary}");
    }

    #[test]
    fn place_of_stored_results_must_be_free() {
        let (directory, file) = (project(&["inputs/train/a"]), project(&["inputs"]));
        let (directory, file) = (directory.path(), file.path());
        for (spec, is_refused) in [
            (job("train", directory, &[], &[]), false),
            (job("other", directory, &["out"], &[]), false),
            (job("train", directory, &["out"], &[]), true),
            (job("other", directory, &[], &["prepare"]), true),
            (job("other", file, &["out"], &[]), true),
        ] {
            let error = select(std::slice::from_ref(&spec)).err();
            let error = error.map(|it| format!("{it:#}")).unwrap_or_default();
            assert_eq!(error.contains("contains 'inputs"), is_refused, "{spec:?}");
        }
    }
}
