//! The gRPC envelope that Nacos and its clients exchange (`nacos_grpc_service.proto`). The messages
//! inside it are JSON.

use std::collections::HashMap;

use prost::Message;
use serde_json::Value;

/// An envelope with a message's type name, headers and JSON body.
#[derive(Clone, PartialEq, Message)]
pub struct Payload {
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "3")]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "3")]
    name: String,
    #[prost(map = "string, string", tag = "7")]
    headers: HashMap<String, String>,
    #[prost(string, tag = "8")]
    client_ip: String,
}

/// The equivalent of `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct Body {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Payload {
    /// Builds a message of type `name` with a JSON body and an optional access token.
    pub fn new(name: &str, content: &Value, token: Option<&str>) -> Payload {
        let headers = token
            .map(|token| ("accessToken".to_owned(), token.to_owned()))
            .into_iter()
            .collect();
        let metadata = Metadata {
            name: name.to_owned(),
            headers,
            client_ip: String::new(),
        };
        let body = Body {
            type_url: String::new(),
            value: content.to_string().into_bytes(),
        };
        Payload {
            metadata: Some(metadata),
            body: Some(body),
        }
    }

    /// Returns the message's type name.
    pub fn name(&self) -> &str {
        self.metadata.as_ref().map_or("", |metadata| &metadata.name)
    }

    /// Returns the body, or `None` if it is missing or not valid JSON.
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body.as_ref()?.value).ok()
    }
}
