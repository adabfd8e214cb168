//! Compares what two definitions of a job can take from the quota of their role.

use caprock_jobs::spec::Spec;

/// Resources are counted in thousandths, so a smaller difference comes from rounding.
const TOLERANCE: f64 = 0.000_5;

/// Returns whether the new definition can hold more of any resource at one time than the old one.
pub(super) fn can_hold_more(new: &Spec, old: &Spec) -> bool {
    let overlaps = |spec: &Spec| spec.overlap == Some(true);
    let mut amounts = peak(new).into_iter().zip(peak(old));
    new.every_agent != old.every_agent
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
