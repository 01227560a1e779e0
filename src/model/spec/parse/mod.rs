//! Converts JSON documents into specs.
//!
//! Documents are read with a [`cursor`] that tracks its position. Derived deserialisation would
//! stop at the first error, but a person who writes a route table by hand wants to see all errors
//! together. Each parser adds its errors to the [`report`] and returns `None`, and its caller
//! continues with the remaining fields. Constraints between fields are checked only if all those
//! fields are valid.

mod certificate;
mod consumer;
mod cors;
mod cursor;
mod discovery;
mod filters;
mod grpc;
mod health_check;
mod host;
mod jwt;
mod lookalikes;
mod matches;
mod mirror;
mod overload;
mod policy;
mod rate_limit;
mod registration;
mod report;
mod retry;
mod rewrite;
mod route;
mod service;
#[cfg(test)]
mod tests;
mod tls;

use bytes::Bytes;
use serde_json::Value;

use self::cursor::Cursor;
pub use self::host::hostname_or_wildcard;
use self::report::Report;
pub use self::tls::check_bundle;
use super::certificate::CertificateSpec;
use super::consumer::ConsumerSpec;
use super::discovery::DiscoverySpec;
use super::document::Document;
use super::policy::PolicySpec;
use super::registration::Registration;
use super::route::RouteSpec;
use super::service::ServiceSpec;

/// One error in a document.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FieldError {
    /// The JSON pointer (RFC 6901) from the spec's root, such as `/rules/0/matches/1/path/value`.
    pub path: String,
    /// A description of the problem and its fix.
    pub message: String,
}

/// A valid spec and its warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed<T> {
    /// The parsed spec.
    pub spec: T,
    /// Warnings to include in the response to the write.
    pub warnings: Vec<String>,
}

/// Parses a `Route` spec, or returns up to 64 errors.
pub fn parse_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_route(&document.into())
}

/// Parses a `Route` spec like [`parse_route`], but from a borrowed document.
pub fn read_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = route::route(&Cursor::root(document), &mut report);
    report.finish(spec)
}

/// Parses a `GRPCRoute` spec, or returns up to 64 errors. The service and method are converted to a
/// path, so that both route kinds can share one index.
pub fn parse_grpc_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_grpc_route(&document.into())
}

/// Parses a `GRPCRoute` spec like [`parse_grpc_route`], but from a borrowed document.
pub fn read_grpc_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = grpc::grpc_route(&Cursor::root(document), &mut report);
    report.finish(spec)
}

/// Parses a `Service` spec, or returns up to 64 errors.
pub fn parse_service(document: &Value) -> Result<Parsed<ServiceSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = service::service(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Parses an endpoint's registration request, or returns up to 64 errors.
pub fn parse_registration(document: &Value) -> Result<Parsed<Registration>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = registration::registration(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Parses a `Certificate` spec without decoding its PEM, or returns up to 64 errors.
pub fn parse_certificate(document: &Value) -> Result<Parsed<CertificateSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = certificate::certificate(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Parses a `Discovery` spec, or returns up to 64 errors.
pub fn parse_discovery(document: &Value) -> Result<Parsed<DiscoverySpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let mut spec = discovery::discovery(&Cursor::root(&document.into()), &mut report);
    if let Some(template) = spec.as_mut().and_then(|spec| spec.routes.as_mut())
        && let Some(service) = document.pointer("/routes/service")
    {
        template.service = service.clone();
    }
    report.finish(spec)
}

/// Parses a `Policy` spec, or returns up to 64 errors.
pub fn parse_policy(document: &Value) -> Result<Parsed<PolicySpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = policy::policy(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Parses a `Consumer` spec with secrets in any of their forms, or returns up to 64 errors.
pub fn parse_consumer(document: &Value) -> Result<Parsed<ConsumerSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = consumer::consumer(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Returns the canonical form (RFC 8785) of a document.
pub fn canonical(document: &Value) -> Result<Bytes, FieldError> {
    serde_json_canonicalizer::to_vec(document)
        .map(Bytes::from)
        .map_err(|error| FieldError {
            path: String::new(),
            message: format!("the document has no canonical form: {error}"),
        })
}
