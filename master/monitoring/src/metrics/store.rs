//! This master's store of workspaces and results, as metrics.

use caprock_master_store::Store;
use caprock_process::metrics::Values;

pub(super) fn gauges(store: &Store, values: &mut Values) {
    let report = store.report();
    for (name, value) in [
        ("size_bytes", report.used),
        ("limit_bytes", report.limit),
        ("disk_bytes", report.own.stored_bytes),
        ("writable_bytes", report.own.writable_bytes),
        ("moving_bytes", report.own.moving_bytes),
        ("missing_chunks", report.own.missing_chunks),
        ("damaged_chunks", report.own.damaged_chunks),
    ] {
        values.set(format!("caprock/store/{name}"), value as f64);
    }
}
