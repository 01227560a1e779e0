//! Clients for servers that are not endpoints of services, such as registries and token issuers.

mod code_flow;
mod connector;
mod http;
mod issuer;
mod tunnel;

pub use self::code_flow::{CodeFlow, LoginError, Tokens};
pub use self::connector::{Connection, Connector};
pub use self::http::{HttpClient, HttpError};
pub use self::issuer::IssuerClient;
