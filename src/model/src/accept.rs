//! Reads the preferences in `Accept` and similar headers (RFC 9110 §12.4.2).

use http::HeaderValue;

/// Returns true if a client wants HTML more than JSON, as a browser does when it loads a page.
pub fn prefers_html(accept: Option<&HeaderValue>) -> bool {
    let json = ["application/json", "application/problem+json"].map(|it| weight(accept, it));
    weight(accept, "text/html") > json[0].max(json[1])
}

/// Returns the weight of the most specific range that covers `media_type` (RFC 9110 §12.5.1).
pub fn weight(accept: Option<&HeaderValue>, media_type: &str) -> u16 {
    let accept = accept.and_then(|it| it.to_str().ok()).unwrap_or("*/*");
    let family = format!("{}/*", media_type.split('/').next().unwrap_or_default());
    let found = [media_type, &family, "*/*"].into_iter().find_map(|wanted| {
        let mut ranges = accept.split(',').map(weighted);
        ranges.find(|(range, _)| range.eq_ignore_ascii_case(wanted))
    });
    found.map_or(0, |(_, weight)| weight)
}

/// Parses a member of `Accept` or `Accept-Encoding` into its name and its weight in thousandths.
pub fn weighted(member: &str) -> (&str, u16) {
    let mut parts = member.split(';').map(str::trim);
    let name = parts.next().unwrap_or_default();
    let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
    let weight = weight
        .map_or(Some(1.0), |weight| weight.trim().parse::<f32>().ok())
        .unwrap_or(0.0);
    (name, (weight.clamp(0.0, 1.0) * 1000.0) as u16)
}
