//! From JSON to specs.
//!
//! Documents are read with a [`cursor`], which knows where it stands, instead of by derived deserialisation, which stops at the
//! first fault: somebody who writes a table by hand wants all faults at once. Each reader answers `None` for what it could not read
//! after it told the [`report`], and its caller goes on with the rest. Rules between fields are checked where all sides were read.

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

/// One fault of a document.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FieldError {
    /// JSON pointer (RFC 6901) from the spec's root: `/rules/0/matches/1/path/value`.
    pub path: String,
    /// What is wrong, and the fix.
    pub message: String,
}

/// A good spec, and what its author should know all the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed<T> {
    /// The spec.
    pub spec: T,
    /// Warnings for the write's answer.
    pub warnings: Vec<String>,
}

/// Reads a `Route` spec. Errors: every fault that was found, 64 at most.
pub fn parse_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_route(&document.into())
}

/// As [`parse_route`].
pub fn read_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = route::route(&Cursor::root(document), &mut report);
    report.finish(spec)
}

/// Reads a `GRPCRoute` spec. Service and method become a path, so that one index serves both kinds. Errors: every fault that was found,
/// 64 at most.
pub fn parse_grpc_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_grpc_route(&document.into())
}

/// As [`parse_grpc_route`].
pub fn read_grpc_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = grpc::grpc_route(&Cursor::root(document), &mut report);
    report.finish(spec)
}

/// Reads a `Service` spec. Errors: every fault that was found, 64 at most.
pub fn parse_service(document: &Value) -> Result<Parsed<ServiceSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = service::service(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Reads what an endpoint says that registers itself. Errors: every fault that was found, 64 at most.
pub fn parse_registration(document: &Value) -> Result<Parsed<Registration>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = registration::registration(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Reads a `Certificate` spec: its shape, not what its PEM holds. Errors: every fault that was found, 64 at most.
pub fn parse_certificate(document: &Value) -> Result<Parsed<CertificateSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = certificate::certificate(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Reads a `Discovery` spec. Errors: every fault that was found, 64 at most.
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

/// Reads a `Policy` spec. Errors: every fault that was found, 64 at most.
pub fn parse_policy(document: &Value) -> Result<Parsed<PolicySpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = policy::policy(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// Reads a `Consumer` spec: its shape, with secrets in any of their forms. Errors: every fault that was found, 64 at most.
pub fn parse_consumer(document: &Value) -> Result<Parsed<ConsumerSpec>, Vec<FieldError>> {
    let mut report = Report::default();
    let spec = consumer::consumer(&Cursor::root(&document.into()), &mut report);
    report.finish(spec)
}

/// The canonical form (RFC 8785) of a document.
pub fn canonical(document: &Value) -> Result<Bytes, FieldError> {
    serde_json_canonicalizer::to_vec(document)
        .map(Bytes::from)
        .map_err(|error| FieldError {
            path: String::new(),
            message: format!("the document has no canonical form: {error}"),
        })
}
