//! Names the sender of a refused request for its record. This grants nothing.

use http::{HeaderMap, HeaderName};
use itertools::Itertools as _;
use raftgate_model::Name;

use super::authentication::key_credential;
use super::credentials::{in_header, in_query};
use crate::{AttachedPolicy, Snapshot};

/// Returns the consumer whose API key a refused request has, even if the key was not checked or has expired.
pub fn key_owner(
    table: &Snapshot,
    chain: &[AttachedPolicy],
    headers: &HeaderMap,
    query: Option<&str>,
) -> Option<Name> {
    let methods = chain
        .iter()
        .filter_map(|attached| attached.spec()?.authentication.as_ref()?.api_key.as_ref());
    let further = chain
        .iter()
        .flat_map(|attached| table.key_headers(&attached.name));
    let usual = HeaderName::from_static("x-api-key");
    let names = methods
        .clone()
        .map(|method| &method.header)
        .chain(further)
        .chain([&usual]);
    let in_headers = names.map(|name| in_header(headers, name, "Bearer"));
    let in_parameters = methods
        .flat_map(|method| &method.query_param)
        .map(|name| in_query(query, name));
    let mut keys = in_headers.chain(in_parameters).flatten().flatten().dedup();
    keys.find_map(|key| Some(table.consumers().find(&key_credential(&key))?.name.clone()))
}
