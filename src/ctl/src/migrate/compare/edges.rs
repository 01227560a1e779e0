//! The requests near a rule on which gateways often disagree.

/// The way in which a request departs from its rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Edge {
    UnknownHost,
    DoubleSlash,
    FinalSlash,
    LongerSegment,
    UpperCase,
    Escape,
    Preflight,
    UnknownOrigin,
}

impl Edge {
    /// Returns the usual cause of a difference at this edge.
    pub(super) fn hint(self) -> &'static str {
        match self {
            Edge::UnknownHost => "Only routes without `hostnames` serve unknown hosts.",
            Edge::DoubleSlash => {
                "The gateways treat `//` differently. See the listener's `mergeSlashes` \
                 (`merge_slashes` in a node's file)."
            }
            Edge::FinalSlash => {
                "A `PathPrefix` matches with and without the final slash. An `Exact` rule can \
                 treat one of them differently."
            }
            Edge::LongerSegment => {
                "A `PathPrefix` matches whole segments. For a part of one, use a \
                 `RegularExpression`."
            }
            Edge::UpperCase => {
                "Paths are case-sensitive, unless a `RegularExpression` starts with `(?i)`."
            }
            Edge::Escape => "The gateways treat an escaped letter differently.",
            Edge::UnknownOrigin => {
                "The gateways treat other origins differently. See a policy's `cors.allowOrigins`."
            }
            Edge::Preflight => "The gateways treat preflights differently. See a policy's `cors`.",
        }
    }
}

/// Returns the paths near `path`. One below it is an ordinary request.
pub(super) fn around(path: &str) -> impl Iterator<Item = (String, Option<Edge>)> {
    let path = path.trim_end_matches('/');
    let letter = path
        .as_bytes()
        .get(1)
        .copied()
        .filter(u8::is_ascii_alphanumeric);
    let escaped = letter.and_then(|letter| Some(format!("/%{letter:02X}{}", path.get(2..)?)));
    let all = [
        (path.to_owned(), Edge::FinalSlash),
        (format!("{path}/"), Edge::FinalSlash),
        (format!("{path}-x"), Edge::LongerSegment),
        (format!("/{path}"), Edge::DoubleSlash),
        (format!("/{path}/x"), Edge::DoubleSlash),
        (path.to_ascii_uppercase(), Edge::UpperCase),
    ];
    all.into_iter()
        .chain(escaped.map(|path| (path, Edge::Escape)))
        .map(|(path, edge)| (path, Some(edge)))
        .chain([(format!("{path}/x"), None)])
        .filter(|(path, _)| path.starts_with('/'))
}
