//! Calls that read the state.

use caprock_http::{Reply, accept};
use caprock_master_access::Caller;
use caprock_master_access::reads::Snapshot;

use super::{Context, state_read};
use crate::reads::{self, Part, Question};

/// Handles GET_STATE, and the calls that return a part of it.
pub(super) async fn read(context: &Context<'_>, part: Part) -> Reply {
    let (media, caller) = (context.media, &context.caller);
    let question = Question {
        kind: format!("{part:?} {media:?}"),
        details: caller.rules_version().to_string(),
        principal: caller.principal().map(str::to_owned),
        zip: accept::allows_gzip(context.headers),
    };
    let write = move |snapshot: &Snapshot, _: &Caller, out: &mut Vec<u8>| {
        reads::append_part(media, snapshot, part, out);
        Ok(())
    };
    state_read::answer(context.api, caller, question, media.as_str(), write).await
}
