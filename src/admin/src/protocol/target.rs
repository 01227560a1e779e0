//! Extractors for the parameters in a request path.

use axum::extract::{FromRequestParts, Path};
use http::request::Parts;
use raftgate_admission::at;
use raftgate_model::{Kind, Name, ResourceKey};
use serde::de::DeserializeOwned;

use crate::protocol::problem::Problem;

/// The parameters of a path. Unlike [`Path`], it reports an error as a problem.
pub(crate) struct Segments<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Segments<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Segments<T>, Problem> {
        match Path::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(Segments(segments)),
            Err(rejection) => Err(Problem::malformed(rejection.body_text())),
        }
    }
}

/// The resource that a path names.
pub(crate) struct Target(pub(crate) ResourceKey);

impl<S: Send + Sync> FromRequestParts<S> for Target {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Target, Problem> {
        let Segments(name) = Segments::<String>::from_request_parts(parts, state).await?;
        let kind = parts.extensions.get::<Kind>();
        let kind = *kind.ok_or_else(|| Problem::internal("the call has no kind"))?;
        let name = Name::new(&name)
            .map_err(|error| Problem::invalid(vec![at("/name", error.to_string())]))?;
        Ok(Target(ResourceKey::new(kind, name)))
    }
}
