//! Translates Ingresses into resources, with the meaning that ingress-nginx gives them.
//!
//! [`Ingress::read`] reads one object, and [`Ingresses`] finds the hosts that it affects. [`plan_host`]
//! then translates all Ingresses of one host together: `locations` orders their paths as nginx does,
//! `matches` finds the matches that keep that order, and `rules` builds the rules. All of this is
//! pure, so the controller and [`check`] reach the same verdicts.
//!
//! A guard never disappears silently. If an annotation may guard access and is not understood, its
//! paths respond with 500.

mod annotations;
pub mod check;
mod finding;
mod host;
mod index;
mod locations;
mod matches;
mod object;
mod passwords;
mod planner;
mod policies;
mod rules;
mod server;
mod services;
#[cfg(test)]
mod tests;

pub use self::finding::{Finding, MoveEffect};
pub use self::host::plan_host;
pub use self::index::Ingresses;
pub use self::object::Ingress;
pub use self::planner::{Cluster, Context, Known, Plan, own_listeners};
