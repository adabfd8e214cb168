//! A directory that looks like a hierarchy of version 2.

use std::fs;
use std::path::{Path, PathBuf};

use crate::detect::{Hierarchy, Version};
use crate::hierarchies::Hierarchies;

pub struct Unified {
    dir: tempfile::TempDir,
    controllers: Vec<String>,
    /// This process's cgroup.
    pub own: PathBuf,
}

impl Unified {
    pub fn new(controllers: &str) -> Self {
        let tree = Self {
            dir: tempfile::tempdir().unwrap(),
            controllers: controllers.split(' ').map(str::to_string).collect(),
            own: "init.scope".into(),
        };
        tree.file("cgroup.subtree_control", controllers);
        tree
    }

    pub fn hierarchies(&self) -> Hierarchies {
        Hierarchies::new(vec![Hierarchy {
            version: Version::V2,
            mount: self.dir.path().to_owned(),
            read_only: false,
            controllers: self.controllers.clone(),
            own: self.own.clone(),
        }])
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a file that the kernel would create.
    pub fn file(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name))
            .unwrap()
            .trim_end()
            .to_string()
    }
}
