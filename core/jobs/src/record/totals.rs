//! The stored form of a row of the usage totals.

use serde::{Deserialize, Serialize};

use super::{Stored, is_default};
use crate::usage::{Amounts, Totals};

/// Each list has the allocated amount, its measured part, and the used amount.
#[derive(Debug, Serialize, Deserialize, Default)]
#[serde(default)]
pub struct TotalsRecord {
    attempts: u64,
    cpu_us: [u64; 3],
    mem_mb_ms: [u64; 3],
    #[serde(skip_serializing_if = "is_default")]
    gpu_us: [u64; 3],
    /// Added in log revision 13.
    #[serde(skip_serializing_if = "is_default")]
    gpu_mem_mb_ms: Option<u64>,
}

impl Stored for Totals {
    type Record = TotalsRecord;

    fn to_record(&self) -> TotalsRecord {
        let [cpu_us, mem_mb_ms, gpu_us] =
            self.amounts.map(|it| [it.allocated, it.measured, it.used]);
        TotalsRecord {
            attempts: self.attempts,
            cpu_us,
            mem_mb_ms,
            gpu_us,
            gpu_mem_mb_ms: self.gpu_mem_mb_ms,
        }
    }

    fn from_record(record: TotalsRecord) -> Self {
        let amounts = [record.cpu_us, record.mem_mb_ms, record.gpu_us];
        Self {
            attempts: record.attempts,
            gpu_mem_mb_ms: record.gpu_mem_mb_ms,
            amounts: amounts.map(|[allocated, measured, used]| Amounts {
                allocated,
                measured,
                used,
            }),
        }
    }
}
