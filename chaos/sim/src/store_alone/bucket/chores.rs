//! The tasks of one master. Listings, answers and the confirmations of writes take time, so any
//! fault can come between a request and its outcome.

use caprock_model::{DurationMs, Millis};
use caprock_store_core::Key;
use caprock_store_core::bucket::{
    Answer, CURRENT, Flaw, Listing, Object, Plan, Question, Step, Write,
};

use super::server::Request;
use super::{EPOCH, Sim, Verdict};

const BATCH: usize = 8;

/// An outcome, and when it arrives.
type Pending<T> = Option<(Millis, T)>;

#[derive(Debug, Default)]
pub(super) struct Tasks {
    listing: Pending<(Listing, Vec<(Key, Object)>)>,
    answers: Pending<(Vec<Question>, Vec<Answer>)>,
    writes: Pending<Vec<(Write, Option<u32>)>>,
}

fn arrived<T>(pending: &mut Pending<T>, now: Millis) -> Option<T> {
    pending.take_if(|it| it.0 <= now).map(|it| it.1)
}

impl Sim {
    pub(super) fn tend_bucket(&mut self, id: u64) -> Verdict {
        if self.site(id).is_none() {
            return Ok(());
        }
        let now = self.now;
        if let Some((listing, objects)) = arrived(&mut self.site_mut(id).tasks.listing, now) {
            let mut catalog = self.catalog(id);
            for (key, object) in &objects {
                catalog.note(key, *object);
            }
            catalog.end_listing(listing);
        }
        let unlisted = self.catalog(id).unlisted();
        if let Some(bucket) = unlisted.first() {
            self.begin_listing(id, *bucket);
        }
        self.write_and_delete(id)?;
        if let Some((questions, answers)) = arrived(&mut self.site_mut(id).tasks.answers, now) {
            self.follow_answers(id, &questions, answers)?;
        }
        if self.site_mut(id).tasks.answers.is_none() && self.rng.chance(50) {
            self.move_chunks(id)?;
        }
        Ok(())
    }

    fn arrival(&mut self) -> Millis {
        let is_slow = !self.is_quiet && self.rng.chance(10);
        self.now + DurationMs(self.rng.between(0, if is_slow { 40_000 } else { 500 }))
    }

    pub(super) fn begin_listing(&mut self, id: u64, bucket: usize) {
        if self.site_mut(id).tasks.listing.is_some() || !self.reaches_server() {
            return;
        }
        let (url, mut objects) = (self.site_mut(id).urls[&bucket], Vec::new());
        for ((_, key, stamp), stored) in
            self.bucket.server.objects.iter().filter(|it| it.0.0 == url)
        {
            let object = Object {
                bucket,
                epoch: EPOCH,
                stamp: *stamp,
                size: stored.data.len() as u32,
            };
            objects.push((key.clone(), object));
        }
        let listing = self.catalog(id).begin_listing(bucket);
        let at = self.arrival();
        self.site_mut(id).tasks.listing = Some((at, (listing, objects)));
    }

    fn write_and_delete(&mut self, id: u64) -> Verdict {
        let now = self.now;
        for (write, size) in arrived(&mut self.site_mut(id).tasks.writes, now).unwrap_or_default() {
            self.catalog(id).end_write(&write, size);
        }
        if self.site_mut(id).tasks.writes.is_some() || self.leader != Some(id) {
            return Ok(());
        }
        let due = self.catalog(id).next_deletions(&self.ledger(id), BATCH);
        for (key, object) in due {
            let name = self.name(id, &key, object);
            if self.send(Request { name, data: None }) {
                self.catalog(id).deleted(&key, object);
            }
        }
        let mut serial = self.site_mut(id).serial;
        let writes = self.catalog(id).take_writes(BATCH, || {
            serial += 1;
            serial
        });
        self.site_mut(id).serial = serial;
        let mut outcomes = Vec::new();
        for write in writes {
            let data = self.read_anywhere(id, &write.key)?;
            let size = data.as_ref().map(|it| it.len() as u32);
            let name = self.name(id, &write.key, write.object);
            let size = size.filter(|_| self.send(Request { name, data }));
            outcomes.push((write, size));
        }
        if !outcomes.is_empty() {
            let at = self.arrival();
            self.site_mut(id).tasks.writes = Some((at, outcomes));
        }
        Ok(())
    }

    pub(super) fn compare(&self, id: u64) -> Plan {
        let (mut plan, mut last) = (Plan::default(), None);
        let (mut ledger, mut catalog) = (self.ledger(id), self.catalog(id));
        loop {
            last = catalog.compare(&mut ledger, last.as_ref(), BATCH, &mut plan);
            if last.is_none() {
                return plan;
            }
        }
    }

    fn move_chunks(&mut self, id: u64) -> Verdict {
        // The setting is in the log, so a master that knows it has the earlier records.
        let has_previous = self.catalog(id).has_previous();
        if self.leader == Some(id) || has_previous {
            self.catch_up(id);
        }
        let plan = self.compare(id);
        if has_previous && !plan.needs_previous && self.catalog(id).is_listed() {
            self.note(|| format!("{id} forgets the previous buckets"));
            self.catalog(id).forget_previous();
            let site = self.site_mut(id);
            site.urls.retain(|bucket, _| *bucket == CURRENT);
            site.remembered = site.urls.values().copied().collect();
            return Ok(());
        }
        let term = self.catalog(id).role().term;
        (self.catalog(id)).collect(&self.ledger(id), term, None, usize::MAX, self.now);
        for (key, object, flaw) in &plan.unreadable {
            if *flaw != Flaw::Damaged && self.rng.chance(25) {
                self.check_object(id, key, *object);
            }
        }
        for key in &plan.downloads {
            self.take_back(id, key)?;
        }
        self.catalog(id).ask(&plan.questions);
        if let Some(answers) = self.ask_leader(id, &plan.questions) {
            let at = self.arrival();
            self.site_mut(id).tasks.answers = Some((at, (plan.questions, answers)));
        }
        Ok(())
    }

    fn follow_answers(&mut self, id: u64, questions: &[Question], answers: Vec<Answer>) -> Verdict {
        for (question, answer) in questions.iter().zip(answers) {
            let step = self
                .catalog(id)
                .learn(&mut self.ledger(id), question, answer);
            match step {
                Step::Wait => {}
                Step::Download => self.take_back(id, &question.key)?,
                Step::Release(object) => self.give_up_file(id, &question.key, object),
            }
        }
        Ok(())
    }

    fn take_back(&mut self, id: u64, key: &Key) -> Verdict {
        if let Some(data) = self.download(id, key) {
            self.put(id, &[(key, &data)])?;
        }
        Ok(())
    }

    fn give_up_file(&mut self, id: u64, key: &Key, object: Object) {
        if self.now >= self.disk(id).read_only_until
            && self.check_object(id, key, object)
            && self.catalog(id).take_release(key, object)
            && self.ledger(id).set_remote(key, object.size)
        {
            self.note(|| format!("{id} gives up its file of {key:?} for {:?}", object.stamp));
            self.disk(id).files.borrow_mut().remove(key);
            self.counts.moved += 1;
        }
    }
}
