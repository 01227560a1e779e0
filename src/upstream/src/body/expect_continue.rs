//! Delays a request body until the backend sends `100 Continue` (RFC 9110 §10.1.1) or a timeout
//! expires.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// The maximum wait for `100 Continue`. A backend that ignores `Expect` sends nothing until it has
/// the whole request.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The timer that releases a body if the backend does not send `100 Continue`.
#[derive(Debug, Default)]
pub(crate) struct ContinueTimeout {
    /// The timer starts on the first poll, which is when the request headers are sent.
    timer: Option<Pin<Box<Sleep>>>,
}

impl ContinueTimeout {
    /// Returns `Ready` once the body may be sent without `100 Continue`.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.timer
            .get_or_insert_with(|| Box::pin(sleep(WAIT_MAX)))
            .as_mut()
            .poll(cx)
    }
}
