//! The subset of the etcd v3 API that reads and watches keys (`rpc.proto`, `kv.proto`).

use bytes::Bytes;
use prost::Message;

/// The request of `/etcdserverpb.KV/Range`.
#[derive(Clone, PartialEq, Message)]
pub struct RangeRequest {
    /// The first key of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The exclusive end of the range.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// The maximum number of keys in the response.
    #[prost(int64, tag = "3")]
    pub limit: i64,
    /// The revision to read at, or 0 for the latest.
    #[prost(int64, tag = "4")]
    pub revision: i64,
}

/// The response to a [`RangeRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct RangeResponse {
    /// The header, which contains the store's revision.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The keys in the range, with their values.
    #[prost(message, repeated, tag = "2")]
    pub pairs: Vec<KeyValue>,
    /// Whether any keys were omitted because of the limit.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// The header of every response.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseHeader {
    /// The store's revision, which increases with every change.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// A key and its value.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value, which is empty in a deletion event.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
}

/// A request on `/etcdserverpb.Watch/Watch`, which returns a stream of [`WatchResponse`].
#[derive(Clone, PartialEq, Message)]
pub struct WatchRequest {
    /// The watch to create.
    #[prost(message, optional, tag = "1")]
    pub create: Option<WatchCreateRequest>,
}

/// The parameters of a new watch.
#[derive(Clone, PartialEq, Message)]
pub struct WatchCreateRequest {
    /// The first key of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The exclusive end of the range.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// The first revision to report.
    #[prost(int64, tag = "3")]
    pub start_revision: i64,
    /// Whether the server may split a large set of events across several messages.
    #[prost(bool, tag = "8")]
    pub fragment: bool,
}

/// A message in a watch stream.
#[derive(Clone, PartialEq, Message)]
pub struct WatchResponse {
    /// Whether the watch was cancelled or refused.
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The reason for the cancellation.
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// The changes, in order.
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<Event>,
}

/// A change to one key.
#[derive(Clone, PartialEq, Message)]
pub struct Event {
    /// The event type: 0 for a put, 1 for a deletion.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// The key and its new value.
    #[prost(message, optional, tag = "2")]
    pub pair: Option<KeyValue>,
}

/// The request of `/etcdserverpb.Auth/Authenticate`.
#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateRequest {
    /// The username.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The password.
    #[prost(string, tag = "2")]
    pub password: String,
}

/// The response to an [`AuthenticateRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateResponse {
    /// The token to send with each call.
    #[prost(string, tag = "2")]
    pub token: String,
}
