//! How a master learns from the leader where chunks are, and when it may give up its files. The
//! leader asks itself in the same way.

use super::{Catalog, Entry, Flaw, Object, Stamp};
use crate::faults::{self, Fault};
use crate::{Key, Ledger};

/// Asks for the object of a chunk in the current bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub key: Key,
    /// Whether the master has a file that it would give up.
    pub offers_file: bool,
    /// An object that the master has found unusable.
    pub flaw: Option<(Stamp, Flaw)>,
}

/// What the leader knows about a chunk. An object is given by its stamp and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It has yet to write an object, or to list the bucket.
    Pending,
    /// It has no object, and no source for one.
    Nothing,
    /// The object can be read, but a previous leader may have condemned it.
    Found(Stamp, u32),
    /// No deletion of the object is on its way.
    Vouched(Stamp, u32),
}

/// What a master does after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    /// It checks that it can read this object, and then calls [`Catalog::take_release`].
    Release(Object),
    /// It makes a file of the chunk, which is in a bucket that the leader does not know.
    Download,
}

impl Catalog {
    pub fn question(&self, key: Key, offers_file: bool) -> Question {
        let news = self.of(&key).iter().filter(|it| !it.is_reported);
        let mut own = news.filter(|it| self.is_own(it.object) && self.role.term.is_none());
        let flaw = own.find_map(|it| Some((it.object.stamp, it.flaw.filter(|it| it.is_final())?)));
        Question {
            key,
            offers_file,
            flaw,
        }
    }

    /// Notes which files are offered. Call it before the questions are sent.
    pub fn ask(&mut self, questions: &[Question]) {
        let offering = questions.iter().filter(|it| it.offers_file);
        self.offered = offering.map(|it| it.key.clone()).collect();
    }

    /// Withdraws the offer of files that a commit is about to count. An answer that is on its way
    /// may name an object that was condemned before these chunks were uploaded again.
    pub fn keep(&mut self, keys: &[Key]) {
        for key in keys {
            self.offered.remove(key);
        }
    }

    /// Answers as the leader, and notes what to write. [`Answer::Vouched`] may be sent only after a
    /// quorum has then confirmed the term, so that every later leader lists that object.
    pub fn answer(&mut self, ledger: &Ledger, question: &Question) -> Answer {
        let key = &question.key;
        if self.role.term.is_none() || !self.has_current() {
            return Answer::Pending;
        }
        if let Some((stamp, flaw)) = question.flaw {
            self.set_flaw(key, self.own_object(stamp, 0), Some(flaw));
        }
        let best = self.best(key).copied();
        let own = best.filter(|_| self.is_settled(key));
        if let Some(entry) = own.filter(|it| self.vouches_for(it)) {
            return Answer::Vouched(entry.object.stamp, entry.object.size);
        }
        let is_listed = self.is_listed();
        let has_source = best.is_some() || ledger.has_file(key);
        let is_lacking = own.is_none() && has_source && is_listed;
        let is_wanted = (question.offers_file || is_lacking) && !ledger.is_unknown(key);
        if is_wanted && !self.writing.contains(key) {
            self.wanted.insert(key.clone());
        }
        match own {
            Some(entry) => Answer::Found(entry.object.stamp, entry.object.size),
            None if is_wanted || !is_listed || self.may_have(key) => Answer::Pending,
            None => Answer::Nothing,
        }
    }

    /// Takes in the leader's answer.
    pub fn learn(&mut self, ledger: &mut Ledger, question: &Question, answer: Answer) -> Step {
        let key = &question.key;
        // The leader's own answer is no news, and it may have deleted the object since.
        if self.role.term.is_none() {
            self.note_answer(question, answer);
        }
        let usable = self.usable(key);
        if let Some(object) = usable {
            ledger.adopt_remote(key, object.size);
        }
        match answer {
            Answer::Pending => Step::Wait,
            Answer::Vouched(stamp, size) if self.offered.contains(key) => {
                let object = self.own_object(stamp, size);
                let flaw = self.entry(key, object).and_then(|it| it.flaw);
                // The check would not find the damage. The next question reports it.
                if flaw == Some(Flaw::Damaged) {
                    Step::Wait
                } else {
                    Step::Release(object)
                }
            }
            _ if usable.is_some_and(|it| !self.is_own(it)) && !ledger.has_file(key) => {
                Step::Download
            }
            _ => Step::Wait,
        }
    }

    /// Returns the object that may stand in for a file in a commit, after [`Self::learn`].
    pub fn stand_in(&self, key: &Key, answer: Answer) -> Option<Object> {
        let Answer::Vouched(stamp, size) = answer else {
            return None;
        };
        let object = self.own_object(stamp, size);
        let is_it = |it: &Entry| it.object == object && it.is_usable();
        self.of(key).iter().any(is_it).then_some(object)
    }

    /// Notes that a commit could not use the objects of a chunk. It is missing until one of them
    /// has been read, so that the client sends it again.
    pub fn distrust(&mut self, ledger: &mut Ledger, key: &Key) {
        for object in self.candidates(key) {
            self.set_flaw(key, object, Some(Flaw::Unreachable));
        }
        ledger.forget_remote(key);
    }

    /// Returns whether the file of a chunk may be deleted now. No call of [`Self::keep`] may happen
    /// until the ledger shows that.
    pub fn take_release(&mut self, key: &Key, object: Object) -> bool {
        self.offered.remove(key) && self.entry(key, object).is_some_and(|it| it.is_usable())
    }

    fn note_answer(&mut self, question: &Question, answer: Answer) {
        let key = &question.key;
        if let Some((stamp, _)) = question.flaw
            && let Some(entry) = self.entry(key, self.own_object(stamp, 0))
        {
            entry.is_reported = true;
        }
        let (Answer::Found(stamp, size) | Answer::Vouched(stamp, size)) = answer else {
            return;
        };
        let object = self.own_object(stamp, size);
        self.note(key, object);
        // The leader knows of the flaw, so it has since read the object or written it again.
        let is_reported = self.entry(key, object).is_some_and(|it| it.is_reported);
        if is_reported && matches!(answer, Answer::Vouched(..)) {
            self.set_flaw(key, object, None);
        }
    }

    fn vouches_for(&self, entry: &Entry) -> bool {
        entry.written_in == Some(self.tenure) || faults::is(Fault::VouchForListedObjects)
    }
}
