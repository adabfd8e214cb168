//! The declaration of a route, and the call of its handler.

use std::sync::Arc;

use caprock_auth::policy::{self, Acl, Realm};
use caprock_http::Reply;
use caprock_master_access::admission::Kind;
use caprock_master_keys::bearer::TokenAccess;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use http::{Method, StatusCode};

use super::{Answer, Input, Operation, Output, Request, Retry};

/// Everything about a route except its handler.
#[derive(Debug)]
pub struct Declaration {
    /// Its row of the access table.
    pub row: policy::Route<()>,
    /// Its name in OpenAPI. Only the routes of the console have none.
    pub id: Option<&'static str>,
    /// The admission slot that a request holds while its handler runs.
    pub(crate) slot: Option<Kind>,
    pub(crate) retry: Retry,
    pub confirmation: Confirmation,
    /// Whether a request with `wait` is held until its response changes.
    pub(crate) waits: bool,
    pub tokens: TokenAccess,
    /// Whether a login that has no rights may call it.
    pub accepts_unknown_logins: bool,
    /// Whether it uses credentials although its realm needs none.
    pub(crate) identifies_caller: bool,
    pub signature: Signature,
}

/// What the types of a handler declare.
#[derive(Debug)]
pub struct Signature {
    pub(crate) takes_caller: bool,
    pub(crate) takes_condition: bool,
    pub streams: bool,
    /// The status of success.
    pub(crate) status: StatusCode,
    pub(crate) describe: fn(Operation<'_>) -> Operation<'_>,
}

/// How a member makes sure that it may answer a route of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// A quorum confirms its leadership.
    Quorum,
    /// The lease is enough, because the log confirms the change.
    Lease,
    /// Like `Quorum`, but any member answers if the leader does not, except with `?leader`.
    QuorumIfAvailable,
    /// Like `Quorum`, but while there is no leader, any member answers from its last known state.
    QuorumOrLastKnown,
}

/// Declares a route that every member answers itself.
pub(crate) fn local(
    methods: &'static [Method],
    path: &'static str,
    realm: Realm,
    acl: Acl,
    summary: &'static str,
) -> Declaration {
    let only_reads = methods.iter().all(Method::is_safe);
    Declaration {
        row: policy::local(methods, path, (), realm, acl, summary),
        id: None,
        slot: Some(if only_reads {
            Kind::CostlyCall
        } else {
            Kind::Urgent
        }),
        retry: Retry::Unkeyed,
        confirmation: Confirmation::Quorum,
        waits: false,
        tokens: TokenAccess::Known,
        accepts_unknown_logins: false,
        identifies_caller: false,
        signature: Signature {
            takes_caller: false,
            takes_condition: false,
            streams: false,
            status: StatusCode::OK,
            describe: |operation| operation,
        },
    }
}

/// Declares a route that only the leader answers.
pub(crate) fn leader(
    methods: &'static [Method],
    path: &'static str,
    realm: Realm,
    acl: Acl,
    summary: &'static str,
) -> Declaration {
    let mut declaration = local(methods, path, realm, acl, summary);
    declaration.row.leader_only = true;
    declaration
}

impl Declaration {
    /// Names the operation. Generated clients name a function after it, so it must not change.
    pub(crate) fn named(mut self, id: &'static str) -> Self {
        self.id = Some(id);
        self
    }

    /// Replaces the default slot, which is `CostlyCall` for a read and `Urgent` for a change.
    pub(crate) fn slot(mut self, kind: Kind) -> Self {
        self.slot = Some(kind);
        self
    }

    /// Runs the handler without admission, because it takes its own slot or must never wait.
    pub(crate) fn without_slot(mut self) -> Self {
        self.slot = None;
        self
    }

    pub(crate) fn idempotent(self) -> Self {
        self.retry(Retry::SameBody)
    }

    pub(crate) fn retry(mut self, retry: Retry) -> Self {
        self.retry = retry;
        self
    }

    pub(crate) fn confirmed_by(mut self, confirmation: Confirmation) -> Self {
        self.confirmation = confirmation;
        self
    }

    pub(crate) fn or_last_known(self) -> Self {
        self.confirmed_by(Confirmation::QuorumOrLastKnown)
    }

    pub(crate) fn waits(mut self) -> Self {
        self.waits = true;
        self
    }

    pub(crate) fn accepts_task_tokens(mut self) -> Self {
        self.tokens = TokenAccess::AnyTask;
        self
    }

    pub(crate) fn accepts_unknown_people(mut self) -> Self {
        self.tokens = TokenAccess::AnyPerson;
        self.accepts_unknown_logins()
    }

    /// Admits every certificate and password of the cluster. A provider's token still needs a known
    /// person, because any stranger may have one.
    pub(crate) fn accepts_unknown_logins(mut self) -> Self {
        self.accepts_unknown_logins = true;
        self
    }

    pub(crate) fn identifies_caller(mut self) -> Self {
        self.identifies_caller = true;
        self
    }

    /// Checks that nothing is left to a handler that cannot decide it.
    fn assert_guarded(&self) {
        let (rule, path) = (self.row.rule, self.row.path);
        match rule.acl {
            Acl::PerObject(_) | Acl::Filter(_) => assert!(
                self.signature.takes_caller,
                "the handler of {path} must take the caller, to check its objects"
            ),
            Acl::Open | Acl::PerCall => assert!(
                matches!(rule.realm, Realm::Public | Realm::ReadOnly | Realm::Query)
                    && !path.contains('{'),
                "{path} names or changes objects, so it needs an ACL action"
            ),
            Acl::Require(_) | Acl::Path => {}
        }
    }

    /// Completes the route with its handler.
    ///
    /// # Panics
    /// Panics if the route has no access check. The tests of `routes` declare every route.
    pub(crate) fn to<S, Inputs, H: Handler<S, Inputs>>(mut self, handler: H) -> Route<S> {
        self.signature = H::SIGNATURE;
        self.assert_guarded();
        Route {
            declaration: self,
            call: Box::new(move |state, request| handler.call(state, request)),
        }
    }
}

/// A handler that has its arguments.
type Started = Answer<BoxFuture<'static, Answer<Reply>>>;
type Call<S> = Box<dyn Fn(&S, Arc<Request>) -> Started + Send + Sync>;

/// A route whose handler takes its parts from the state `S`.
pub struct Route<S> {
    pub declaration: Declaration,
    call: Call<S>,
}

impl<S> std::fmt::Debug for Route<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.declaration, f)
    }
}

impl<S> Route<S> {
    /// Extracts the arguments of the handler from left to right, and runs it.
    pub(crate) async fn answer(&self, state: &S, request: Request) -> Reply {
        let answer = match (self.call)(state, Arc::new(request)) {
            Ok(handler) => handler.await,
            Err(refused) => Err(refused),
        };
        answer.unwrap_or_else(|refused| *refused)
    }
}

/// An `async fn` whose arguments are [`Input`]s, and which returns an [`Output`].
pub(crate) trait Handler<S, Inputs>: Copy + Send + Sync + 'static {
    const SIGNATURE: Signature;

    fn call(self, state: &S, request: Arc<Request>) -> Started;
}

macro_rules! handler {
    ($($input:ident),+) => {
        impl<S, H, Running, O, $($input: Input<S>),+> Handler<S, ($($input,)+)> for H
        where
            H: Fn($($input),+) -> Running + Copy + Send + Sync + 'static,
            Running: Future<Output = Answer<O>> + Send + 'static,
            O: Output + 'static,
        {
            const SIGNATURE: Signature = Signature {
                takes_caller: $($input::HAS_CALLER)|+,
                takes_condition: $($input::HAS_CONDITION)|+,
                streams: O::STREAMS,
                status: O::STATUS,
                describe: |operation| {
                    $(let operation = $input::describe(operation);)+
                    O::describe(operation)
                },
            };

            fn call(self, state: &S, request: Arc<Request>) -> Started {
                let running = self($($input::extract(state, &request)?),+);
                let reply = move |output: O| output.into_reply(&request.parts.headers);
                Ok(Box::pin(running.map_ok(reply)))
            }
        }
    };
}

handler!(A);
handler!(A, B);
handler!(A, B, C);
handler!(A, B, C, D);
handler!(A, B, C, D, E);
handler!(A, B, C, D, E, F);
handler!(A, B, C, D, E, F, G);

#[cfg(test)]
mod tests {
    use caprock_auth::acl::Action;
    use caprock_auth::policy::GET;

    use super::*;
    use crate::api::{Head, Json};

    async fn without_caller(_: Head) -> Answer<Json<()>> {
        Ok(Json::of(&()))
    }

    fn declare(acl: Acl) -> Route<()> {
        leader(GET, "/things/{thing}", Realm::Query, acl, "").to(without_caller)
    }

    #[test]
    #[should_panic(expected = "the handler of /things/{thing} must take the caller")]
    fn handler_that_cannot_check_its_objects_is_named() {
        declare(Acl::PerObject(&[Action::ViewTasks]));
    }

    #[test]
    #[should_panic(expected = "/things/{thing} names or changes objects")]
    fn open_route_of_an_object_is_named() {
        declare(Acl::Open);
    }
}
