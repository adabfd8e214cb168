//! The allocator of the program.

use std::time::Duration;

/// The allocator is mimalloc, because a new leader builds its view of the whole cluster on several
/// threads at once, which took twice as long with the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Longer than the 100 ms for which mimalloc keeps freed memory.
const RELEASE_AFTER: Duration = Duration::from_millis(250);
/// A block of this size has a page to itself.
const LARGE_BYTES: usize = 1 << 20;

/// Runs a server, and returns to the system the megabytes that parsing its flags has used.
///
/// mimalloc does that only when the same thread next takes or frees a whole page, which the main
/// thread of a server may never do.
pub async fn release_after_start<T>(mut server: impl Future<Output = T> + Unpin) -> T {
    if let Ok(ended) = tokio::time::timeout(RELEASE_AFTER, &mut server).await {
        return ended;
    }
    drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BYTES)));
    server.await
}
