//! Property: each call is answered once.

use std::collections::BTreeSet;

use caprock_leader::{Reply, RequestId};

use super::property::ANSWERS;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Answers {
    answered: BTreeSet<RequestId>,
}

impl World {
    pub fn judge_answer(&mut self, request: RequestId, reply: &Reply) {
        if !self.oracles.answers.answered.insert(request) {
            self.fail(
                ANSWERS,
                format!("{request:?} is answered twice, now {reply:?}"),
            );
        }
    }
}
