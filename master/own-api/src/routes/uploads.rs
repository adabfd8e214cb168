//! The routes that upload workspaces. The store has slots of its own, by owner.

use caprock_auth::acl::Action::RunTasks;
use caprock_auth::policy::Acl::PerObject;
use caprock_auth::policy::Realm::Jobs;
use caprock_auth::policy::{POST, PUT};
use caprock_master_api::uploads::{ARCHIVE, CHUNK};
use http::Method;

use super::Route;
use crate::api::{Confirmation, Declaration, leader};
use crate::uploads::Upload;

fn upload(methods: &'static [Method], path: &'static str, summary: &'static str) -> Declaration {
    leader(methods, path, Jobs, PerObject(&[RunTasks]), summary)
        .confirmed_by(Confirmation::Lease)
        .without_slot()
}

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        upload(POST, ARCHIVE, "Store a tar archive as a workspace")
            .named("uploadArchive").to(Upload::archive),
        upload(POST, "/trees/missing", "List the chunks of a workspace that must be uploaded")
            .named("findMissingChunks").to(Upload::find_missing),
        upload(PUT, CHUNK, "Upload a chunk")
            .named("uploadChunk").to(Upload::write_chunk),
        upload(PUT, "/trees/{id}", "Store uploaded chunks as a workspace")
            .named("commitTree").to(Upload::commit),
    ]
}
