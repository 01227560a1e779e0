//! Parses `--gateway [NAMESPACE/]NAME[=LISTENER,...]`.

use std::fmt;

use raftgate_model::Name;

/// A Kubernetes Gateway whose routes are imported, and the listeners that serve them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayArgument {
    /// The Gateway's namespace, or `None` to match any namespace.
    pub namespace: Option<String>,
    /// The Gateway's name.
    pub name: String,
    /// The listeners that serve the Gateway's routes. If empty, each route's `sectionName` applies.
    pub listeners: Vec<String>,
}

impl GatewayArgument {
    /// Formats the option as it appears on the command line.
    pub(crate) fn option(&self) -> String {
        let separator = if self.listeners.is_empty() { "" } else { "=" };
        format!("--gateway {self}{separator}{}", self.listeners.join(","))
    }
}

impl fmt::Display for GatewayArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// Parses the value of `--gateway`.
pub fn gateway(text: &str) -> Result<GatewayArgument, String> {
    let (gateway, listeners) = text
        .split_once('=')
        .map_or((text, None), |(gateway, listeners)| {
            (gateway, Some(listeners))
        });
    let (namespace, name) = gateway
        .split_once('/')
        .map_or((None, gateway), |(namespace, name)| (Some(namespace), name));
    if name.is_empty() || name.contains('/') || namespace == Some("") {
        return Err("expected NAME or NAMESPACE/NAME of a Gateway".to_owned());
    }
    let listener = |text: &str| match Name::new(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!("{text:?} is not a valid listener name: {error}")),
    };
    let listeners = listeners
        .into_iter()
        .flat_map(|listeners| listeners.split(','))
        .map(listener)
        .collect::<Result<_, _>>()?;
    Ok(GatewayArgument {
        namespace: namespace.map(str::to_owned),
        name: name.to_owned(),
        listeners,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_options_are_parsed() {
        let read =
            |text: &str| gateway(text).map(|read| (read.to_string(), read.listeners.join(" ")));
        for (text, name, listeners) in [
            ("edge", "edge", ""),
            ("infra/edge", "infra/edge", ""),
            ("edge=a", "edge", "a"),
            ("infra/edge=a,b", "infra/edge", "a b"),
        ] {
            assert_eq!(
                read(text),
                Ok((name.to_owned(), listeners.to_owned())),
                "{text}"
            );
        }
        for text in [
            "", "=a", "/edge", "infra/", "a/b/c", "edge=", "edge=a,", "edge=-a",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
