//! What a job records about its project without depending on it: the times of the files, and the
//! commit. Neither makes two jobs differ.

use caprock_model::tree::WorkspaceName;

use super::Spec;

impl Spec {
    /// Returns the name of the workspace, unless it is still a directory of the client.
    pub fn workspace_name(&self) -> Option<WorkspaceName> {
        self.workspace.as_ref()?.parse().ok()
    }

    /// Returns this definition with the times and the commit of another that has the same files.
    pub fn with_checkout_of(&self, other: &Self) -> Self {
        let content = |spec: &Self| spec.workspace_name().map(|it| it.content);
        let is_same = content(self).is_some() && content(self) == content(other);
        if !is_same && self.workspace != other.workspace {
            return self.clone();
        }
        Self {
            workspace: other.workspace.clone(),
            commit: other.commit.clone(),
            dirty: other.dirty,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::revision::needed_by;
    use crate::view::dry_run::diff;

    fn job(parts: &[&str], commit: Option<&str>) -> Spec {
        let digests = Vec::from_iter(parts.iter().map(|it| it.repeat(64)));
        Spec {
            workspace: Some(format!("sha256:{}", digests.join("+"))),
            commit: commit.map(|it| it.repeat(40)),
            ..Spec::new("web", "true")
        }
    }

    #[test]
    fn only_the_content_of_a_workspace_makes_jobs_differ() {
        let first = job(&["1", "c"], Some("a"));
        for same in [job(&["2", "c"], Some("b")), job(&["c"], None)] {
            assert!(first.has_same_tasks(&same) && same.has_same_tasks(&first));
            assert!(diff(&first, &same).is_empty());
        }
        let edited = job(&["3", "d"], Some("b"));
        assert!(!first.has_same_tasks(&edited));
        let fields = Vec::from_iter(diff(&first, &edited).into_iter().map(|it| it.field));
        assert_eq!(fields, ["commit", "workspace"]);
    }

    #[test]
    fn times_and_commits_need_the_revision_that_has_added_them() {
        let jobs = [
            job(&["c"], None),
            job(&["1", "c"], None),
            job(&["c"], Some("a")),
        ];
        assert_eq!(jobs.map(|it| needed_by(&it).0), [12, 13, 13]);
    }
}
