//! Extractors for the kind or resource named in a request path.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use http::request::Parts;

use crate::admin::Shared;
use crate::admin::protocol::problem::Problem;
use crate::admin::write::content::at;
use crate::model::{Kind, Name, ResourceKey};

/// Returns the kind for a plural path segment.
fn kind_of(plural: &str) -> Result<Kind, Problem> {
    Kind::from_plural(plural).ok_or_else(|| Problem::not_found(format!("there is no /v1/{plural}")))
}

/// The resource that a path names.
pub(crate) struct Target(pub(crate) ResourceKey);

impl FromRequestParts<Arc<Shared>> for Target {
    type Rejection = Problem;

    async fn from_request_parts(
        parts: &mut Parts,
        shared: &Arc<Shared>,
    ) -> Result<Target, Problem> {
        let path = Path::<(String, String)>::from_request_parts(parts, shared).await;
        let Path((plural, name)) =
            path.map_err(|rejection| Problem::malformed(rejection.body_text()))?;
        let kind = kind_of(&plural)?;
        let name = Name::new(&name)
            .map_err(|error| Problem::invalid(vec![at("/name", error.to_string())]))?;
        Ok(Target(ResourceKey::new(kind, name)))
    }
}

/// The kind that a path names.
pub(crate) struct TargetKind(pub(crate) Kind);

impl FromRequestParts<Arc<Shared>> for TargetKind {
    type Rejection = Problem;

    async fn from_request_parts(
        parts: &mut Parts,
        shared: &Arc<Shared>,
    ) -> Result<TargetKind, Problem> {
        let path = Path::<String>::from_request_parts(parts, shared).await;
        let Path(plural) = path.map_err(|rejection| Problem::malformed(rejection.body_text()))?;
        kind_of(&plural).map(TargetKind)
    }
}
