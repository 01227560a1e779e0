//! Translates Ingresses into resources, with the meaning that ingress-nginx gives their annotations.
//!
//! [`Ingress::read`] reads one object. [`plan_host`] then translates all Ingresses of one host
//! together, because they affect each other's paths. Both are pure, so the controller and
//! `raftgate ingress check` reach the same verdicts.
//!
//! A guard never disappears silently. If an annotation may guard access and is not understood, its
//! paths respond with 500.

mod annotations;
mod finding;
mod host;
mod object;
mod paths;
mod planner;
mod policies;
mod rules;
#[cfg(test)]
mod tests;

use raftgate_model as model;

pub use self::finding::{DIFFERENCES, Finding, Verdict, judge_setting};
pub use self::host::plan_host;
pub use self::object::Ingress;
pub use self::planner::{Cluster, Context, Plan, own_listeners};
