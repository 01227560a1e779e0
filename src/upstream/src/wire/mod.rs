//! HTTP framing that is used on both sides of the gateway: on connections from clients (`proxy`)
//! and on connections to endpoints (`upstream`).
//!
//! | module | purpose |
//! |---|---|
//! | `fields` | rules for trailers and connection-specific headers |
//! | `chunk_frame` | chunked framing of HTTP/1.1 bodies |
//! | [`frames`] | an HTTP/2 frame parser, independent of the `h2` crate |
//! | `http2_io` | the socket below `h2`; `frame_rewriter` fixes frames that `h2` would mishandle |
//! | `sending`, `received` | message bodies over an HTTP/2 stream |
//! | `interim` | limits on 1xx responses |
//! | `rate_threshold` | detects events that exceed a per-second limit |
//! | `vectored_write` | writes several buffers with one call |

mod chunk_frame;
mod fields;
mod frame_rewriter;
pub mod frames;
mod http2_io;
mod interim;
mod permit;
mod rate_threshold;
mod received;
mod sending;
mod vectored_write;

pub use chunk_frame::{ChunkFlaw, ChunkFrame, Sizes};
pub(crate) use fields::announced;
pub use fields::{Trailers, is_malformed, keep_out_of_tables, remove_of_connections};
pub use http2_io::Http2Io;
pub(crate) use interim::Interim;
pub use rate_threshold::RateThreshold;
pub(crate) use received::Received;
pub use sending::{Sending, poll_room};
pub use vectored_write::poll_write_gathered;
