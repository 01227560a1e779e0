//! `--gateway [NAMESPACE/]NAME[=LISTENER,...]`

use std::fmt;

use crate::model::Name;

/// A Gateway of Kubernetes whose routes are taken, and where they serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayArgument {
    /// Its namespace. `None`: any.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// The listeners of this gateway that its routes serve on. Empty: those that the routes name by `sectionName`.
    pub listeners: Vec<String>,
}

impl GatewayArgument {
    /// The option as it is typed.
    pub(in crate::ctl) fn option(&self) -> String {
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

/// Reads the option's value.
pub(super) fn gateway(text: &str) -> Result<GatewayArgument, String> {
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
        Err(fault) => Err(format!("{text:?} is no listener's name: {fault}")),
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
    fn gateways_as_they_are_typed() {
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
