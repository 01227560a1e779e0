//! The field `intended`, with which a resource states that it is meant to let more clients in.
//!
//! An intent changes no request. It only ends the finding of the same name, which otherwise refuses the write.

use memchr::memmem;
use serde::Deserialize;

use crate::limits::LEVEL_OF_0_8;
use crate::schema::cursor::Object;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

/// A value of the field `intended`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// A policy's `addresses` lists no network.
    AnyAddress,
    /// A policy accepts tokens for other services.
    AnyAudience,
    /// A policy sends the client's path to its authorization service.
    AuthWithoutPath,
    /// A policy admits every account of a public provider.
    OpenLogin,
    /// A service leads to a node's admin or peer port.
    OwnPort,
    /// A consumer has a credential of another consumer.
    SharedCredential,
}

impl Intent {
    pub(crate) const OF_POLICIES: &[Intent] = &[
        Intent::AnyAddress,
        Intent::AnyAudience,
        Intent::AuthWithoutPath,
        Intent::OpenLogin,
    ];
    pub(crate) const OF_SERVICES: &[Intent] = &[Intent::OwnPort];
    pub(crate) const OF_CONSUMERS: &[Intent] = &[Intent::SharedCredential];

    fn name(self) -> &'static str {
        match self {
            Intent::AnyAddress => "any-address",
            Intent::AnyAudience => "any-audience",
            Intent::AuthWithoutPath => "auth-without-path",
            Intent::OpenLogin => "open-login",
            Intent::OwnPort => "own-port",
            Intent::SharedCredential => "shared-credential",
        }
    }

    /// Returns true if a stored spec states this intent.
    pub fn is_stated_in(self, spec: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Spec {
            intended: Vec<String>,
        }
        memmem::find(spec, br#""intended":"#).is_some()
            && serde_json::from_slice(spec)
                .is_ok_and(|spec: Spec| spec.intended.iter().any(|name| name == self.name()))
    }
}

fn choices(intents: &[Intent]) -> Vec<(&'static str, ())> {
    intents.iter().map(|intent| (intent.name(), ())).collect()
}

/// Declares the field of a kind that can state these intents.
pub(crate) fn field(intents: &[Intent]) -> Field {
    Field::new(
        "intended",
        Type::choice(&choices(intents)).list(16),
        "The findings that describe what the resource is meant to do. They then refuse no write, and `status` omits \
         them.",
    )
    .since(LEVEL_OF_0_8)
}

/// Validates the field.
pub(crate) fn check(object: &Object<'_>, intents: &[Intent], report: &mut Report) {
    for entry in object.list("intended", report) {
        entry.choice(&choices(intents), report);
    }
}
