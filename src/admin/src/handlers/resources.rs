//! Handlers for a single resource: `GET`, `PUT` and `DELETE` on `/v1/{kind-plural}/{name}`.

use axum::extract::Request;
use axum::response::IntoResponse as _;
use http::{HeaderValue, StatusCode, header};
use raftgate_admission::may_have_script;

use crate::protocol::body::{Received, offload};
use crate::protocol::call::Admitted;
use crate::protocol::consistency::state_for;
use crate::protocol::document::{Format, read_json};
use crate::protocol::headers::{
    REVISION, already_has, body_format, conditions, response_format, tag_of,
};
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, resource_text, text_at};
use crate::protocol::target::Target;
use crate::protocol::yaml::{resource_yaml, spec_as_json};
use crate::write::content::Draft;
use crate::write::failure::Shape;
use crate::write::secret_use::{SecretUse, sealer_for};
use crate::write::{WriteOptions, transact};

/// `GET /v1/{kind-plural}/{name}`
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Target(key): Target,
    request: Request,
) -> Reply {
    call.principal.check_name(key.kind, key.name.as_str())?;
    let state = state_for(&shared, &call).await?;
    let Some(resource) = state.get(&key) else {
        let suggestion = call.principal.suggest(&key.name, key.kind, &state);
        return Err(
            Problem::not_found(format!("{key} does not exist{suggestion}")).at(state.revision()),
        );
    };
    let tag = tag_of(resource.revision);
    let mut response = if already_has(request.headers(), &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if response_format(request.headers()) == Format::Yaml {
        let headers = [
            (header::CONTENT_TYPE, "application/yaml".to_owned()),
            (REVISION, state.revision().to_string()),
        ];
        (headers, resource_yaml(resource, call.principal.detail())?).into_response()
    } else {
        text_at(
            StatusCode::OK,
            state.revision(),
            resource_text(resource, call.principal.detail()),
        )
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, tag);
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

/// `PUT /v1/{kind-plural}/{name}`: the body is the spec, or in YAML also a whole resource.
pub(crate) async fn put(
    Admitted(shared, call): Admitted,
    Target(key): Target,
    request: Request,
) -> Reply {
    let (parts, body) = request.into_parts();
    let preconditions = conditions(&parts.headers, &key)?.into_iter().collect();
    let format = body_format(&parts.headers, &[Format::Json, Format::Yaml])?;
    let mut received = Received::read_any(body, &shared.budgets.bodies, call.deadline).await?;
    let options = WriteOptions::read(&parts, &call, &received.bytes)?;
    if format == Format::Yaml {
        let yaml = received.bytes.clone();
        let key = key.clone();
        // Aliases can make a small document large.
        received.bytes = offload(usize::MAX, move || spec_as_json(&yaml, &key)).await?;
    }
    let secrets = SecretUse::of_body(key.kind, &received.bytes).await?;
    let sealer = sealer_for(&shared, &call, secrets).await?;
    let Received {
        bytes,
        share: _share,
    } = received;
    // Password hashing and scripts are slow regardless of the size of the body.
    let cost = if secrets == SecretUse::Hashes || may_have_script(&bytes) {
        usize::MAX
    } else {
        bytes.len()
    };
    let scope = call.principal.scope.clone();
    let content = offload(cost, move || {
        let spec = read_json(&bytes)?;
        let mut draft = Draft::new(sealer).within(scope);
        draft.put(key, &spec, "");
        draft.finish()
    })
    .await?;
    let (result, warnings) = transact(
        &shared,
        &call,
        content,
        preconditions,
        options,
        Shape::Single,
    )
    .await?;
    Ok(result.single_response(true, warnings, &call.principal))
}

/// `DELETE /v1/{kind-plural}/{name}`
pub(crate) async fn delete(
    Admitted(shared, call): Admitted,
    Target(key): Target,
    request: Request,
) -> Reply {
    let (parts, _) = request.into_parts();
    let preconditions = conditions(&parts.headers, &key)?.into_iter().collect();
    let options = WriteOptions::read(&parts, &call, &[])?;
    let mut draft = Draft::default().within(call.principal.scope.clone());
    draft.delete(key);
    let content = draft.finish()?;
    let (result, warnings) = transact(
        &shared,
        &call,
        content,
        preconditions,
        options,
        Shape::Single,
    )
    .await?;
    Ok(result.single_response(false, warnings, &call.principal))
}
