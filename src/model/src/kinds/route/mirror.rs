//! Request mirroring (Gateway API `HTTPRequestMirrorFilter`), and the list of services that a route
//! refers to.

use crate::Name;
use crate::spec::{Filter, RouteSpec};

/// A filter that copies some requests to a service and discards its responses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestMirror {
    /// The `Service` that receives the copies. It need not exist yet.
    pub service: Name,
    /// The fraction of requests to copy. Defaults to all.
    pub share: Share,
}

/// A fraction between 0 and 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The numerator, at most the denominator.
    pub numerator: u32,
    /// The denominator, at least 1.
    pub denominator: u32,
}

impl Share {
    /// Returns true if `point`, read as a fraction of 2^64, is less than this share.
    pub fn holds(self, point: u64) -> bool {
        (u128::from(point) * u128::from(self.denominator)) >> 64 < u128::from(self.numerator)
    }
}

/// A reference from a route to a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference<'a> {
    /// The JSON pointer to the reference in the route's spec.
    pub pointer: String,
    /// The name of the service.
    pub service: &'a Name,
    /// Whether the service only receives mirrored requests.
    pub is_mirror: bool,
}

impl RouteSpec {
    /// Returns every service reference of the route, in rule order.
    pub fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        self.rules
            .iter()
            .enumerate()
            .flat_map(|(rule_index, rule)| {
                let backends = rule
                    .backend_refs
                    .iter()
                    .enumerate()
                    .map(move |(index, backend)| Reference {
                        pointer: format!("/rules/{rule_index}/backendRefs/{index}"),
                        service: &backend.name,
                        is_mirror: false,
                    });
                let mirrors =
                    rule.filters.iter().enumerate().filter_map(
                        move |(index, filter)| match filter {
                            Filter::RequestMirror(mirror) => Some(Reference {
                                pointer: format!(
                                    "/rules/{rule_index}/filters/{index}/requestMirror/backendRef"
                                ),
                                service: &mirror.service,
                                is_mirror: true,
                            }),
                            _ => None,
                        },
                    );
                backends.chain(mirrors)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_covers_its_fraction_of_all_points() {
        let held = |numerator, denominator| {
            let share = Share {
                numerator,
                denominator,
            };
            (0..1000)
                .filter(|n| share.holds(u64::MAX / 2000 * (2 * n + 1)))
                .count()
        };
        assert_eq!(
            [held(0, 100), held(100, 100), held(1, 1), held(1, 1000)],
            [0, 1000, 1000, 1]
        );
        assert!((249..=251).contains(&held(25, 100)), "{}", held(25, 100));
        assert!(
            Share {
                numerator: 1,
                denominator: 1
            }
            .holds(u64::MAX)
        );
        assert!(
            !Share {
                numerator: u32::MAX - 1,
                denominator: u32::MAX
            }
            .holds(u64::MAX)
        );
    }
}
