//! The background tasks of a master. Each of them starts again if it panics.

use std::sync::Arc;

use caprock_process::supervise;

/// Returns a task that starts again, with the same part, if it panics.
pub fn restarting<T, F: Future<Output = ()>>(
    task: &'static str,
    part: &Arc<T>,
    start: fn(Arc<T>) -> F,
) -> impl Future<Output = ()> + use<T, F> {
    let part = Arc::clone(part);
    supervise::restarting(task, move || start(Arc::clone(&part)))
}
