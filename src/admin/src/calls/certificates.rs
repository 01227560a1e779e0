//! The calls for the state and the renewal of certificates.

use raftgate_api as api;
use raftgate_api::openapi::{Right, Values};
use raftgate_model::Kind;

use super::entry::{Entry, Group};
use super::parameters::{CONSISTENCY, PREFIX, path, query};
use crate::handlers::{certificates, domains};

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: Kind::Certificate.plural(),
        right: Right::Read,
    };
    vec![
        group
            .get(
                "/v1/certificate-states",
                certificates::list,
                "listCertificateStates",
                "List the state, expiry and next renewal of all certificates",
            )
            .accepts(&[PREFIX, CONSISTENCY])
            .returns::<api::CertificateStates>(200, "The certificates."),
        group
            .get("/v1/domains/{host}", domains::get, "getDomain", "Get the state of a route's host")
            .accepts(&[
                path("host", Values::Text, "An entry in a route's `hostnames`."),
                query(
                    "wait",
                    Values::Choice(&["none", "live"]),
                    "With `live`, waits within the call's time until every member serves it; check `live`.",
                ),
                CONSISTENCY,
            ])
            .returns::<api::Domain>(200, "The state.")
            .fails(&[404]),
        group
            .needing(Right::Write)
            .post(
                "/v1/renewals",
                certificates::renew,
                "renewCertificate",
                "Order a certificate now, and end its back-off",
            )
            .body::<api::Renewal>()
            .returns::<api::RenewalResult>(202, "The leader will place the order.")
            .fails(&[404, 504]),
        group
            .needing(Right::Write)
            .post(
                "/v1/acme-accounts",
                certificates::replace_account,
                "replaceAcmeAccount",
                "Replace an issuer's account at its CA, and order its failed certificates again",
            )
            .body::<api::AccountReplacement>()
            .returns::<api::AccountReplacementResult>(202, "The leader will create the account.")
            .fails(&[404, 504]),
    ]
}
