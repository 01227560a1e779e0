//! Tests the feature levels of documents.

use crate::Kind;
use crate::limits::LEVEL_OF_0_8;
use crate::schema::walk::feature_level;

#[test]
fn only_the_fields_that_the_previous_release_lacks_need_a_level() {
    for (kind, document, expected) in [
        (Kind::Service, r#"{"protocol":"udp","buffering":{}}"#, 0),
        (Kind::Service, "no json", 0),
        (Kind::Policy, r#"{"intended":[]}"#, LEVEL_OF_0_8),
        (Kind::Policy, r#"{"int\u0065nded":[]}"#, LEVEL_OF_0_8),
        (
            Kind::Policy,
            r#"{"authentication":{"introspection":{"clientAsCaller":true}}}"#,
            LEVEL_OF_0_8,
        ),
        (Kind::Route, r#"{"policies":["intended"]}"#, 0),
        (Kind::Unknown(99), r#"{"intended":[]}"#, 0),
    ] {
        let level = feature_level(kind, document.as_bytes());
        assert_eq!(level, expected, "{kind} {document}");
    }
}
