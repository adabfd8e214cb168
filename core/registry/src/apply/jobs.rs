//! Applies atomic writes of job records.

use caprock_proto::caprock::registry::WriteJobs;

use crate::Registry;
use crate::outcome::{Outcome, Rejection};

/// Writes records atomically, and completes the tasks whose ends they hold.
pub(super) fn write(registry: &mut Registry, write: &WriteJobs) -> Result<Outcome, Rejection> {
    if write.records.iter().any(|record| record.key.is_empty()) {
        let text = "record of a job without a key".to_owned();
        return Err(Rejection::Malformed(text));
    }
    for record in &write.records {
        registry.put_job_record(record);
    }
    for call in &write.acknowledged {
        // An update that is not the last one of an active task changes nothing in the log.
        let _: Result<Outcome, Rejection> = super::task::acknowledge(registry, call);
    }
    Ok(Outcome::Applied)
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::JobRecord;
    use caprock_proto::caprock::registry::entry::Command;

    use super::*;
    use crate::testing::Cluster;

    fn write(records: &[(&str, &str)]) -> Command {
        let record = |(key, value): &(&str, &str)| JobRecord {
            key: (*key).to_owned(),
            value: value.as_bytes().to_vec().into(),
        };
        Command::WriteJobs(WriteJobs {
            records: records.iter().map(record).collect(),
            ..WriteJobs::default()
        })
    }

    fn records(registry: &Registry) -> Vec<(&str, &[u8])> {
        let records = registry.job_records();
        records.map(|(key, value)| (key, &value[..])).collect()
    }

    #[test]
    fn changed_records_are_found_with_and_without_the_journal() {
        let mut cluster = Cluster::new();
        cluster.done(write(&[("a", "1"), ("c", "1"), ("d", "1"), ("e", "1")]));
        let before = cluster.registry.clone();
        cluster.done(write(&[("a", ""), ("b", "1"), ("c", "2"), ("e", "")]));
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        for registry in [&cluster.registry, &restored] {
            let keys = Vec::from_iter(registry.job_record_changes_since(&before));
            assert_eq!(keys.concat(), "abce");
        }
    }

    #[test]
    fn job_records_are_written_replaced_and_removed_atomically() {
        let mut cluster = Cluster::new();
        let empty = cluster.registry.digest();
        cluster.done(write(&[("job/2", "b"), ("job/1", "a")]));
        cluster.done(write(&[("job/1", "c"), ("job/2", ""), ("job/3", "")]));
        let refused = cluster.rejected(write(&[("job/1", ""), ("", "x")]));
        assert!(matches!(refused, Rejection::Malformed(_)));
        assert_eq!(records(&cluster.registry), [("job/1", &b"c"[..])]);
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        assert_eq!(records(&restored), records(&cluster.registry));
        assert_eq!(restored.diff(&cluster.registry), [""; 0]);
        // Without job records, a snapshot is identical to one from before they existed.
        cluster.done(write(&[("job/1", "")]));
        assert_eq!(cluster.registry.digest(), empty);
    }
}
