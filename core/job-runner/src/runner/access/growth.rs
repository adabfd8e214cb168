//! Compares what two definitions of a job can take from the quota of their role.

use caprock_jobs::spec::Spec;

/// Resources are counted in thousandths, so a smaller difference comes from rounding.
const TOLERANCE: f64 = 0.000_5;

/// Returns whether the new definition can hold more of any resource at one time than the old one.
pub(super) fn can_hold_more(new: &Spec, old: &Spec) -> bool {
    let overlaps = |spec: &Spec| spec.overlap == Some(true);
    let mut amounts = peak(new).into_iter().zip(peak(old));
    let is_dropped = |constraint: &String| !new.constraints.contains(constraint);
    new.every_agent != old.every_agent
        || (new.every_agent && old.constraints.iter().any(is_dropped))
        || (overlaps(new) && !overlaps(old))
        || amounts.any(|(new, old)| new > old + TOLERANCE)
}

/// Returns the CPUs, memory, disk and GPUs of all tasks that may run together. Canaries count,
/// because they can stay indefinitely.
fn peak(spec: &Spec) -> [f64; 4] {
    let tasks = match (&spec.service, spec.max_running) {
        (Some(service), _) => spec.count.saturating_add(service.canaries),
        (None, 0) => spec.count,
        (None, limit) => spec.count.min(limit),
    };
    let sidecars = || spec.sidecars.iter();
    let volumes = spec.persistent_volumes().map(|(_, _, size)| size.0);
    let of_task = [
        spec.cpus + sidecars().map(|it| it.cpus).sum::<f64>(),
        spec.mem.0 + sidecars().map(|it| it.mem.0).sum::<f64>(),
        spec.disk.0 + volumes.sum::<f64>(),
        f64::from(spec.gpus),
    ];
    of_task.map(|amount| amount * f64::from(tasks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_on_every_agent_grows_by_dropping_a_constraint() {
        let wide = Spec {
            every_agent: true,
            ..Spec::new("probe", "true")
        };
        let narrow = Spec {
            constraints: vec!["rack == north".to_owned()],
            ..wide.clone()
        };
        assert!(can_hold_more(&wide, &narrow));
        assert!(!can_hold_more(&narrow, &wide));
    }
}
