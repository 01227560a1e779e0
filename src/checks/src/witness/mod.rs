//! Finds the requests that get around a guard, or have lost one, without any traffic.
//!
//! A [`Witness`] is a made-up request. This module does not know the ways in which a guard can be lost.
//! It builds witnesses where rules overlap, and looks at their [decisions](raftgate_table::decision). Each
//! [`Finding`] is thus a real request, although it may be intended.
//!
//! ```text
//! two tables -> changes (the affected matches) -> search (witnesses) -> judge -> findings
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `language` | finds texts that several patterns match |
//! | `request` | has the witness, and finds its listener and rule |
//! | `changes` | lists the matches whose requests a change may affect |
//! | `directory` | finds the matches of a table that are near a change |
//! | `nearby` | pairs the matches that may overlap |
//! | `page` | says which of a backend's pages a match leads to |
//! | `search` | builds the witnesses of those matches, and of their overlaps with others; `search::pages` follows a page to its new URLs, and `search::rewrites` compares its paths on one host |
//! | `judge` | decides whether one witness shows a finding |
//! | `callers` | finds the guards whose refused callers other policies admit |
//! | `openings` | decides whether it passes without a credential |
//! | `finding` | describes the result |
//! | `monitor` | keeps the findings of the live table |

mod callers;
mod changes;
mod directory;
mod finding;
mod judge;
mod language;
mod monitor;
mod nearby;
mod openings;
mod page;
mod request;
mod search;
#[cfg(test)]
mod tests;

pub(crate) use self::callers::Gate;
pub use self::finding::{Class, Finding, Findings};
pub use self::monitor::Monitor;
pub use self::openings::Openings;
pub use self::request::{FileListener, Witness};
pub use self::search::{examine, openings, probes};
