//! The call to a provider's introspection endpoint (RFC 7662 §2).

use std::sync::Arc;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use http_body_util::Full;
use raftgate_table::Live;
use raftgate_table::policy::IntrospectionCall;
use serde_json::{Map, Value};

use super::IssuerClient;
use super::http::Repeatable;
use super::openid_client::{basic_credentials, form};

/// Returns the provider's description of a token.
///
/// # Errors
///
/// Returns the cause if the provider gives none. It never quotes the response, which may repeat the token.
pub async fn introspect(
    live: &Arc<Live>,
    call: &IntrospectionCall<'_>,
) -> Result<Map<String, Value>, String> {
    let source = &call.settings.endpoint;
    let url = source.url().unwrap_or_default();
    let request = Request::post("/")
        .extension(Repeatable)
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(
            AUTHORIZATION,
            basic_credentials(&call.settings.client_id, call.secret),
        )
        .body(Full::from(form(&[
            ("token", call.token),
            ("token_type_hint", "access_token"),
        ])));
    let (Ok(uri), Ok(request)) = (url.parse(), request) else {
        return Err(format!("{url} is not a URL"));
    };
    let client = IssuerClient {
        live,
        source,
        hosts: call.hosts,
    };
    let response = client
        .send(&uri, request, |_| true)
        .await
        .map_err(|error| error.message)?;
    let members: Map<String, Value> = serde_json::from_slice(response.body()).unwrap_or_default();
    match response.status() {
        StatusCode::OK if members.get("active").is_some_and(Value::is_boolean) => Ok(members),
        StatusCode::OK => Err(format!(
            "{url} responds without `active`; check that it is the introspection endpoint"
        )),
        // oidc-provider refuses any JWT like this. A client must not be able to make the provider look broken.
        StatusCode::BAD_REQUEST
            if members
                .get("error")
                .is_some_and(|error| error == "unsupported_token_type") =>
        {
            Ok(Map::new())
        }
        status @ (StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            Err(format!(
                "{url} responds with {status}; check `clientId` and `clientSecret`"
            ))
        }
        status => Err(format!("{url} responds with {status}")),
    }
}
