//! One type for connections of any kind. hyper and h2 are compiled again for each type of connection.

use tokio::io::{AsyncRead, AsyncWrite};

/// A connection with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ByteStream for T {}

/// A connection that stays on its thread.
pub type LocalStream = Box<dyn ByteStream>;

/// A connection that can move between threads.
pub type BoxedStream = Box<dyn ByteStream + Send>;
