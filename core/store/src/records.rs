//! Reads from the registry which trees the store must keep.

use caprock_jobs::record::trees::TREE_PREFIX;
use caprock_registry::Registry;

use crate::Key;

/// Returns the trees whose record may have changed since an earlier registry, and whether each of
/// them has one now. Only the keys are read, so a record that is corrupt still keeps its tree.
pub fn changes(earlier: &Registry, now: &Registry) -> Vec<(Key, bool)> {
    let changed = now.job_record_changes_since(earlier).into_iter();
    let trees = changed.filter_map(|name| Some((key_of(&name)?, now.job_record(&name).is_some())));
    trees.collect()
}

fn key_of(record: &str) -> Option<Key> {
    let (id, owner) = record.strip_prefix(TREE_PREFIX)?.split_once('/')?;
    Some(Key::of_tree(owner, id.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use caprock_jobs::record::trees;
    use caprock_model::tree::{Digest, TreeId};

    use super::*;

    #[test]
    fn keys_are_those_that_the_runner_writes() {
        let (owner, id) = ("ci:shop/web", TreeId(Digest([7; 32])));
        let key = key_of(&trees::key(owner, id));
        assert_eq!(key, Some(Key::of_tree(owner, id)));
        assert_eq!(key_of("job/7"), None);
    }
}
