//! Clients for servers that are not endpoints of services, such as registries and token issuers.

mod code_flow;
mod connector;
mod http;
mod idle;
mod introspection;
mod issuer;
mod openid_client;
mod tunnel;

pub use self::code_flow::CodeFlow;
pub use self::connector::{Connection, Connector};
pub use self::http::{HttpClient, HttpError};
pub use self::introspection::introspect;
pub use self::issuer::IssuerClient;
pub use self::openid_client::{LoginError, OpenIdClient, Tokens, token_lifetime};
