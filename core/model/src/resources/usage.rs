//! Resource usage, under the names that the metrics use.

use super::Resources;

const NAMES: [&str; 4] = ["cpus", "gpus", "mem", "disk"];

/// Returns the usage metrics: `cpus_total`, `cpus_used`, `cpus_percent` (0 to 1), and so on up to
/// `disk_revocable_percent`.
pub fn usage(total: &Resources, used: &Resources) -> Vec<(String, f64)> {
    let kinds = [
        ("", total.non_revocable(), used.non_revocable()),
        ("_revocable", total.revocable(), used.revocable()),
    ];
    let mut values = Vec::new();
    for (kind, total, used) in kinds {
        for name in NAMES {
            let (total, used) = (total.scalar(name).to_f64(), used.scalar(name).to_f64());
            let percent = if total > 0.0 { used / total } else { 0.0 };
            values.push((format!("{name}{kind}_total"), total));
            values.push((format!("{name}{kind}_used"), used));
            values.push((format!("{name}{kind}_percent"), percent));
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_resource_has_total_used_and_percent_metrics() {
        let resources = |text| Resources::parse(text, "*").unwrap();
        let used = resources("cpus:1;mem:64").allocated_to("eng");
        let values = usage(&resources("cpus:4;mem:256;disk:10"), &used);
        let values: BTreeMap<String, f64> = values.into_iter().collect();
        assert_eq!(values.len(), 24);
        assert_eq!((values["cpus_total"], values["cpus_used"]), (4.0, 1.0));
        assert_eq!((values["mem_percent"], values["disk_percent"]), (0.25, 0.0));
        assert_eq!(values["gpus_percent"], 0.0, "of nothing");
        assert_eq!(values["cpus_revocable_total"], 0.0);
    }
}
