//! Lets only a few chunks from agents into memory at once. The bodies of the other calls stay
//! unread, so flow control holds them back when a thousand tasks end together.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

const CHUNKS_IN_MEMORY: usize = 24;
/// A stalled sender gives up its place after this time.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(super) struct Gate<S> {
    service: S,
    places: Arc<Semaphore>,
}

impl<S> Gate<S> {
    pub fn new(service: S) -> Self {
        let places = Arc::new(Semaphore::new(CHUNKS_IN_MEMORY));
        Self { service, places }
    }
}

impl<S: NamedService> NamedService for Gate<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Gate<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let carries_chunk = request.uri().path().ends_with("/WriteChunk");
        let answer = self.service.clone().oneshot(request);
        if !carries_chunk {
            return Box::pin(answer);
        }
        let places = Arc::clone(&self.places);
        Box::pin(async move {
            let _place = places.acquire().await;
            let late = || Status::unavailable("the chunk was not stored in time: try again");
            let answer = tokio::time::timeout(TIMEOUT, answer).await;
            answer.unwrap_or_else(|_| Ok(late().into_http()))
        })
    }
}
