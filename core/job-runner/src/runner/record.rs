//! Converts the state that belongs to no single job to its records and back.

use caprock_jobs::queue::{Order, Rules};
use caprock_jobs::record::{
    CommonRecord, LearntRecord, OrderRecord, RulesRecord, Stored, UsageRecord, VolumeBindingRecord,
};
use caprock_model::{DurationMs, Millis};

use crate::runner::{Average, Common, FormerVolumes, Learnt, VolumeBinding};

impl Stored for Common {
    type Record = CommonRecord;

    fn to_record(&self) -> CommonRecord {
        let order = match self.rules.order {
            Order::Fcfs => OrderRecord::Fcfs,
            Order::Sjf => OrderRecord::Sjf,
            Order::Fair => OrderRecord::Fair,
        };
        let backfill = self.rules.backfill;
        CommonRecord {
            rules: RulesRecord {
                order,
                backfill,
                strict: self.rules.is_strict(),
            },
            last_id: self.last_id,
            removed_frameworks: self.removed_frameworks,
            led_at: self.led_at.map(|at| at.0),
            senior: self.senior,
        }
    }

    fn from_record(record: CommonRecord) -> Self {
        let order = match record.rules.order {
            OrderRecord::Fcfs => Order::Fcfs,
            OrderRecord::Sjf => Order::Sjf,
            OrderRecord::Fair => Order::Fair,
        };
        let backfill = record.rules.backfill || (order == Order::Fcfs && !record.rules.strict);
        Self {
            rules: Rules { order, backfill },
            last_id: record.last_id,
            removed_frameworks: record.removed_frameworks,
            led_at: record.led_at.map(Millis),
            senior: record.senior,
        }
    }
}

impl Stored for Learnt {
    type Record = LearntRecord;

    fn to_record(&self) -> LearntRecord {
        LearntRecord {
            runs: self.runs,
            mean: self.mean.0,
            at: self.at.0,
        }
    }

    fn from_record(record: LearntRecord) -> Self {
        Self {
            runs: record.runs,
            mean: DurationMs(record.mean),
            at: Millis(record.at),
        }
    }
}

impl Stored for Average {
    type Record = UsageRecord;

    fn to_record(&self) -> UsageRecord {
        let ([cpus, mem, gpus], at) = (self.amounts, self.at.0);
        UsageRecord {
            cpus,
            mem,
            gpus,
            at,
        }
    }

    fn from_record(record: UsageRecord) -> Self {
        Self {
            amounts: [record.cpus, record.mem, record.gpus],
            at: Millis(record.at),
        }
    }
}

impl Stored for VolumeBinding {
    type Record = VolumeBindingRecord;

    fn to_record(&self) -> VolumeBindingRecord {
        VolumeBindingRecord {
            agent: self.agent.clone(),
            hostname: self.hostname.clone(),
            user: self.user.clone(),
            role: self.role.clone(),
            created: self.created,
            former: self.former.clone().map(|it| (it.name, it.role)),
        }
    }

    fn from_record(record: VolumeBindingRecord) -> Self {
        Self {
            agent: record.agent,
            hostname: record.hostname,
            user: record.user,
            role: record.role,
            created: record.created,
            former: (record.former).map(|(name, role)| FormerVolumes { name, role }),
        }
    }
}
