//! Clients for servers that are not endpoints of services, such as registries and token issuers.

mod connector;
mod http;
mod tunnel;

pub use self::connector::{Connection, Connector};
pub use self::http::{HttpClient, HttpError};
