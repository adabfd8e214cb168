//! Calls that read the state.

use caprock_http::{Reply, accept};

use super::{Context, state_read};
use crate::reads::{self, Part, Question, Snapshot};

/// Handles GET_STATE, and the calls that return a part of it.
pub(super) async fn read(context: &Context<'_>, part: Part) -> Reply {
    let (media, acls) = (context.media, std::sync::Arc::clone(&context.api.acls));
    let principal = context.principal.clone();
    let question = Question {
        kind: format!("{part:?} {media:?}"),
        details: acls.reloads().to_string(),
        principal: context.principal.clone(),
        zip: accept::allows_gzip(context.headers),
    };
    let write = move |snapshot: Snapshot, out: &mut Vec<u8>| {
        // The response is cached, so its teams must not be older than its state.
        let viewer = acls.viewer(principal.as_deref());
        reads::append_part(media, &snapshot.seen_by(viewer), part, out);
        Ok(())
    };
    state_read::answer(context.api, question, media.as_str(), write).await
}
