//! Reads the `log` key before `tracing-subscriber` does.
//!
//! That library reads any unknown word as a module name, so `verbose` would be a valid filter that
//! logs nothing.

use tracing::level_filters::LevelFilter;

/// The default value of `log`.
pub const DEFAULT_FILTER: &str = "info,openraft=warn";

/// The crates that write to the log. As in a filter, a prefix of a name selects the crate.
const CRATES: [&str; 16] = [
    "raftgate",
    "openraft",
    "axum",
    "h2",
    "hickory_net",
    "hickory_proto",
    "hickory_resolver",
    "hyper_util",
    "mio",
    "opentelemetry",
    "reqwest",
    "rustls",
    "sled",
    "tokio_util",
    "tonic",
    "tower",
];

/// A filter in the syntax of `tracing-subscriber`.
#[derive(Debug)]
pub(super) struct LogFilter<'a> {
    /// The directives. They start with the default if `unknown` may have been meant as the level.
    pub(super) directives: String,
    /// The first word that was skipped because it is neither a level nor a module.
    pub(super) unknown: Option<&'a str>,
}

impl LogFilter<'_> {
    /// Reads `text`. An empty text selects the default.
    pub(super) fn read(text: &str) -> LogFilter<'_> {
        let mut directives = Vec::new();
        let mut unknown = None;
        let mut has_level = false;
        for directive in text.split(',').map(str::trim) {
            if directive.is_empty() {
                continue;
            }
            if let Some((target, level)) = directive.rsplit_once('=') {
                let level = level_name(level.trim_start());
                directives.push(format!("{}={level}", target.trim_end()));
            } else if level_name(directive).parse::<LevelFilter>().is_ok() {
                has_level = true;
                directives.push(level_name(directive).to_owned());
            } else if is_module_or_span(directive) {
                directives.push(directive.to_owned());
            } else {
                unknown.get_or_insert(directive);
            }
        }
        if directives.is_empty() || (unknown.is_some() && !has_level) {
            directives.insert(0, DEFAULT_FILTER.to_owned());
        }
        LogFilter {
            directives: directives.join(","),
            unknown,
        }
    }
}

/// Translates the names that syslog and other programs use for a level.
fn level_name(word: &str) -> &str {
    match word.to_ascii_lowercase().as_str() {
        "warning" => "warn",
        "err" => "error",
        _ => word,
    }
}

fn is_module_or_span(word: &str) -> bool {
    word.contains("::")
        || word.contains(['[', ']'])
        || CRATES.iter().any(|name| name.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_modules_are_distinguished_from_other_words() {
        for (text, directives, unknown) in [
            ("warning", "warn", None),
            ("WARNING, raftgate = Warning", "warn,raftgate=warn", None),
            ("DEBUG", "DEBUG", None),
            ("off", "off", None),
            ("openraft", "openraft", None),
            (
                "info,hickory,other::module",
                "info,hickory,other::module",
                None,
            ),
            ("[request{id=1}]=debug", "[request{id=1}]=debug", None),
            ("", DEFAULT_FILTER, None),
            ("verbose", DEFAULT_FILTER, Some("verbose")),
            ("debug,verbose", "debug", Some("verbose")),
            ("inof,h2=off", "info,openraft=warn,h2=off", Some("inof")),
        ] {
            let filter = LogFilter::read(text);
            assert_eq!(filter.directives, directives, "{text}");
            assert_eq!(filter.unknown, unknown, "{text}");
        }
    }
}
