//! Clients of servers that are no endpoints of services: registries, and issuers of tokens.

mod connector;
mod http;

pub use self::connector::{Connection, Connector};
pub use self::http::{HttpClient, HttpError};
