//! Asks the leader where chunks are, and answers that question as the leader.

use std::time::Duration;

use caprock_proto::caprock::store::{
    ChunkLocation, ChunkName, LocateRequest, LocateResponse, LocationQuestion, ObjectFlaw,
    ObjectStamp, ObjectState,
};
use caprock_store_core::Key;
use caprock_store_core::bucket::{Answer, Flaw, Question, Stamp, Step};
use tonic::Code;

use super::{Opened, PAGE};
use crate::peers::{name_of, within};
use crate::{Store, StoreError};

const TIMEOUT: Duration = Duration::from_secs(5);
const FLAWS: [(Flaw, ObjectFlaw); 3] = [
    (Flaw::Missing, ObjectFlaw::Missing),
    (Flaw::Damaged, ObjectFlaw::Damaged),
    (Flaw::Archived, ObjectFlaw::Archived),
];

impl Store {
    /// Asks the leader about at most a page of chunks, and notes its answers. Returns `None` if it
    /// is too old to know the question.
    pub(super) async fn locate(
        &self,
        opened: &Opened,
        leader: u64,
        questions: &[Question],
    ) -> Result<Option<Vec<(Answer, Step)>>, StoreError> {
        let answers = if leader == self.raft.id() {
            Box::pin(self.answer(opened, questions)).await?
        } else {
            let peer = self.peers.all().into_iter().find(|it| it.id == leader);
            let mut client = peer.ok_or_else(StoreError::not_leader)?.replicas();
            let request = LocateRequest {
                bucket: opened
                    .current()
                    .map(|it| it.url.clone())
                    .unwrap_or_default(),
                questions: questions.iter().map(encode_question).collect(),
            };
            match within(TIMEOUT, client.locate(request)).await {
                Ok(response) => Vec::from_iter(response.locations.iter().map(decode_answer)),
                Err(status) if is_unknown_call(status.code()) && !has_stamps(opened) => {
                    return Ok(None);
                }
                Err(status) => {
                    let reason = status.message();
                    let text = format!("cannot ask member {leader} about the bucket: {reason}");
                    return Err(StoreError::Unavailable(text));
                }
            }
        };
        if answers.len() != questions.len() {
            return Err(StoreError::not_leader());
        }
        let (mut ledger, mut catalog) = (self.shelf.ledger(), opened.catalog());
        let learn = |(question, answer)| (answer, catalog.learn(&mut ledger, question, answer));
        Ok(Some(questions.iter().zip(answers).map(learn).collect()))
    }

    pub(super) fn leader_id(&self) -> Result<u64, StoreError> {
        let leader = self.raft.status().leader.map(|it| it.member_id);
        leader.ok_or_else(StoreError::not_leader)
    }

    /// Serves `Replicas.Locate`.
    pub(crate) async fn answer_locations(
        &self,
        request: LocateRequest,
    ) -> Result<LocateResponse, StoreError> {
        let is_same = |it: &Opened| it.current().is_some_and(|it| it.url == request.bucket);
        let opened = self.buckets().opened.filter(|it| is_same(it));
        let differs = || StoreError::Unavailable("it does not use this bucket yet".into());
        let opened = opened.ok_or_else(differs)?;
        let questions = request.questions.iter().map(decode_question);
        let questions: Option<Vec<Question>> = questions.collect();
        let questions = questions.filter(|it| it.len() <= PAGE);
        let invalid = || StoreError::Invalid("invalid list of chunks".into());
        let answers = self
            .answer(&opened, &questions.ok_or_else(invalid)?)
            .await?;
        let locations = answers.into_iter().map(encode_answer).collect();
        Ok(LocateResponse { locations })
    }

    async fn answer(
        &self,
        opened: &Opened,
        questions: &[Question],
    ) -> Result<Vec<Answer>, StoreError> {
        self.refresh().await?;
        let (term, answers) = {
            let (ledger, mut catalog) = (self.shelf.ledger(), opened.catalog());
            let term = catalog.role().term.ok_or_else(StoreError::not_leader)?;
            let answers = questions.iter().map(|it| catalog.answer(&ledger, it));
            (term, Vec::from_iter(answers))
        };
        if answers.iter().any(|it| matches!(it, Answer::Vouched(..))) {
            self.confirm_term(opened, term).await?;
        }
        Ok(answers)
    }
}

fn has_stamps(opened: &Opened) -> bool {
    opened.catalog().role().has_stamps
}

/// A master denies a call that its table of routes lacks.
fn is_unknown_call(code: Code) -> bool {
    matches!(code, Code::Unimplemented | Code::PermissionDenied)
}

fn encode_stamp(Stamp { term, serial }: Stamp) -> ObjectStamp {
    ObjectStamp { term, serial }
}

fn decode_stamp(ObjectStamp { term, serial }: ObjectStamp) -> Stamp {
    Stamp { term, serial }
}

fn encode_question(question: &Question) -> LocationQuestion {
    let (stamp, flaw) = question.flaw.unzip();
    let flaw = FLAWS.iter().find(|it| Some(it.0) == flaw);
    LocationQuestion {
        name: Some(name_of(&question.key)),
        offers_file: question.offers_file,
        flawed: stamp.map(encode_stamp),
        flaw: flaw.map_or(ObjectFlaw::Unspecified, |it| it.1).into(),
    }
}

pub(super) fn key_of(name: &ChunkName) -> Option<Key> {
    Some(Key::new(&name.owner, name.digest[..].try_into().ok()?))
}

fn decode_question(question: &LocationQuestion) -> Option<Question> {
    let flaw = FLAWS.iter().find(|it| it.1 == question.flaw());
    Some(Question {
        key: key_of(question.name.as_ref()?)?,
        offers_file: question.offers_file,
        flaw: question.flawed.map(decode_stamp).zip(flaw.map(|it| it.0)),
    })
}

fn encode_answer(answer: Answer) -> ChunkLocation {
    let (state, stamp, size) = match answer {
        Answer::Pending => (ObjectState::Pending, None, 0),
        Answer::Nothing => (ObjectState::Nothing, None, 0),
        Answer::Found(stamp, size) => (ObjectState::Found, Some(stamp), size),
        Answer::Vouched(stamp, size) => (ObjectState::Vouched, Some(stamp), size),
    };
    ChunkLocation {
        state: state.into(),
        stamp: stamp.map(encode_stamp),
        size,
    }
}

fn decode_answer(location: &ChunkLocation) -> Answer {
    match (location.state(), location.stamp.map(decode_stamp)) {
        (ObjectState::Nothing, _) => Answer::Nothing,
        (ObjectState::Found, Some(stamp)) => Answer::Found(stamp, location.size),
        (ObjectState::Vouched, Some(stamp)) => Answer::Vouched(stamp, location.size),
        _ => Answer::Pending,
    }
}
