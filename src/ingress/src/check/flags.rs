//! Judges the flags of ingress-nginx's controller.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Options;
use crate::annotations::PREFIX;
use crate::{Finding, Ingress};

pub(super) const PASSTHROUGH: &str = "enable-ssl-passthrough";

/// Returns the flags that are set, if the object is a workload that runs ingress-nginx.
pub(super) fn of(object: &Value) -> Option<BTreeMap<&str, &str>> {
    let pod = object
        .pointer("/spec/template/spec")
        .unwrap_or(&object["spec"]);
    pod["containers"].as_array()?.iter().find_map(|container| {
        let lists = ["command", "args"]
            .into_iter()
            .filter_map(|it| container[it].as_array());
        let words = Vec::from_iter(lists.flatten().filter_map(Value::as_str));
        words
            .iter()
            .find(|it| it.ends_with("nginx-ingress-controller"))?;
        let flags = words.iter().enumerate().filter_map(|(index, word)| {
            let flag = word.strip_prefix("--")?;
            let next = words.get(index + 1).filter(|it| !it.starts_with('-'));
            Some(
                flag.split_once('=')
                    .unwrap_or((flag, next.unwrap_or(&"true"))),
            )
        });
        Some(
            flags
                .filter(|(_, value)| !matches!(*value, "" | "false"))
                .collect(),
        )
    })
}

/// Judges the flags that affect requests. The others concern only the controller itself.
pub(super) fn judge<'f>(flags: &'f BTreeMap<&str, &str>) -> impl Iterator<Item = Finding> + 'f {
    let has_passthrough = flags.contains_key(PASSTHROUGH);
    let setting = Finding::unchanged(format!(
        "`--{PASSTHROUGH}` is {has_passthrough}; install with \
         `ingress.sslPassthrough={has_passthrough}`"
    ));
    let others = flags.iter().filter_map(|(name, value)| {
        let advice = match *name {
            "annotations-prefix" if *value != "nginx.ingress.kubernetes.io" => {
                let text = format!(
                    "`--{name}`: annotations with the prefix {value} may guard access, and are \
                     not read; rename them"
                );
                return Some(Finding::refused(text));
            }
            "default-ssl-certificate" => format!("set `ingress.defaultCertificate` to {value}"),
            "default-backend-service" => "unknown paths get raftgate's own 404; write an Ingress \
                                          with only a `defaultBackend`, or error pages"
                .to_owned(),
            "disable-catch-all" => "list the allowed hosts in `ingress.hostnames`".to_owned(),
            "tcp-services-configmap" => "write a TCPRoute for each of its entries".to_owned(),
            "udp-services-configmap" => "write a UDPRoute for each of its entries".to_owned(),
            "watch-ingress-without-class" => "make the IngressClass the default".to_owned(),
            "watch-namespace" | "watch-namespace-selector" => {
                "list the namespaces in `discovery.namespaces`".to_owned()
            }
            _ => return None,
        };
        Some(Finding::differs(format!("`--{name}`: {advice}")))
    });
    others.chain([setting])
}

/// Returns the finding for an Ingress that ingress-nginx reads differently because of a flag.
pub(super) fn effect_on(
    flags: &BTreeMap<&str, &str>,
    ingress: &Ingress,
    annotations: &BTreeMap<String, String>,
) -> Option<Finding> {
    let prefix = flags
        .get("annotations-prefix")
        .map(|it| format!("{it}/"))
        .filter(|it| it != PREFIX);
    let text = if prefix.is_some_and(|prefix| {
        annotations
            .keys()
            .any(|it| it.starts_with(&prefix) || it.starts_with(PREFIX))
    }) {
        "ingress-nginx reads other annotations than raftgate, because of `--annotations-prefix`"
    } else if flags
        .get("watch-namespace")
        .is_some_and(|it| *it != ingress.owner.namespace)
    {
        "it would be served, although `--watch-namespace` may exclude it"
    } else if flags.contains_key("watch-namespace-selector") {
        "it would be served, although `--watch-namespace-selector` may exclude it"
    } else if flags.contains_key("disable-catch-all") && ingress.paths.contains_key("") {
        "it would serve all hosts, although `--disable-catch-all` forbids that"
    } else {
        return None;
    };
    Some(Finding::differs(text))
}

/// Returns the finding for Ingresses with `ssl-passthrough`. `in_nginx` is the flag, if it is known.
pub(super) fn judge_passthrough(in_nginx: Option<bool>, options: &Options<'_>) -> Option<Finding> {
    let advice = match in_nginx {
        Some(it) if it == options.settings.allows_passthrough => return None,
        None if options.has_chosen_passthrough => return None,
        None => format!(
            "works in ingress-nginx only with `--{PASSTHROUGH}`; pass its Deployment to the \
             check, or set `ingress.sslPassthrough` to match"
        ),
        Some(false) => format!(
            "is ignored by ingress-nginx, which lacks `--{PASSTHROUGH}`; set \
             `ingress.sslPassthrough: false`, and check with `--ssl-passthrough false`"
        ),
        Some(true) => "applies in ingress-nginx; set `ingress.sslPassthrough: true`".to_owned(),
    };
    Some(Finding::differs(format!("`ssl-passthrough` {advice}")))
}
