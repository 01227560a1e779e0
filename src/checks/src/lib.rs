//! The checks of a configuration and of its changes. This crate uses neither the network nor a clock.
//!
//! ```text
//! documents -> Written -> Change (the tables before and after) -> checks -> Findings
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `written`, `references` | keep the documents of a write, in bounded memory |
//! | `change` | compiles the table after a write, once a check needs it |
//! | `routes`, `services`, `listeners`, `streams`, `certificates`, [`guards`] | the checks of a change; each module lists its own in `CHECKS` |
//! | [`openings`] | the checks that refuse a write, because it lets somebody in; `status` lists the stored ones |
//! | `site` | finds the places at which a table's policies apply, for openings and advice |
//! | [`advice`] | the checks of one table, for `lint`; a write gets the difference |
//! | [`risks`], [`accounts`] | the checks of deletes and rollbacks, and of accounts |
//! | [`witness`] | finds the requests that get around a guard, or have lost one |
//! | [`impact`] | predicts what another table would do to recent requests |
//! | [`judge`] | the statistics that find the real effect of a revision or a trial |
//!
//! The messages are in [`codes`].

pub mod accounts;
pub mod advice;
mod certificates;
mod change;
mod findings;
pub mod guards;
pub mod impact;
pub mod judge;
mod listeners;
pub mod openings;
mod references;
pub mod risks;
mod routes;
mod services;
mod site;
mod streams;
pub mod witness;
mod written;

pub use raftgate_api::findings::{
    Cause, Class, Code, Fact, Finding, Knows, Rendered, codes, merged,
};

pub use self::certificates::without_any as listeners_without_certificate;
pub use self::change::{Change, Effect, Place};
pub use self::findings::Findings;
pub use self::routes::{inactive, reason_of};
pub use self::site::Site;
pub use self::written::Written;

/// Runs all checks of a change.
pub fn examine(change: &Change) -> Findings {
    let modules = [
        routes::CHECKS,
        certificates::CHECKS,
        listeners::CHECKS,
        streams::CHECKS,
        services::CHECKS,
        guards::CHECKS,
        openings::CHECKS,
        advice::CHECKS,
    ];
    let mut found = change.written.own.clone();
    for check in modules.into_iter().flatten() {
        check(change, &mut found);
    }
    if change.has_lacked_table()
        && found
            .list()
            .all(|finding| finding.code.class != Class::Unchecked)
    {
        found.push(codes::checks_skipped());
    }
    found
}

/// Returns true if [`examine`] neither compiles nor scans a table, so that its time depends only on the write.
pub fn is_light(change: &Change) -> bool {
    let table = &change.live;
    change.is_only_about_requests()
        && change.written.pattern_count == 0
        && !table.opens_contest(change.written.outlines())
        && table.stream_routes().next().is_none()
        && (change.written.consumers.is_empty() || table.revision == change.state.revision())
        && !change.may_have_guards()
        && !advice::may_arise(change)
}
