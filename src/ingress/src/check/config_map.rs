//! Judges the keys of ingress-nginx's ConfigMap, none of which raftgate reads.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use itertools::Itertools as _;
use serde_json::Value;

use crate::annotations::PREFIX;
use crate::{Finding, MoveEffect};

/// One line of `config_map.txt`.
#[derive(Clone, Copy)]
struct Entry {
    /// The key, or the start of keys if it ends with `*`.
    pattern: &'static str,
    /// The value that needs nothing here.
    ours: Option<&'static str>,
    effect: &'static str,
    advice: &'static str,
}

static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let mut entries = Vec::new();
    let (mut effect, mut advice) = ("", "");
    for line in include_str!("config_map.txt")
        .lines()
        .filter(|it| !it.starts_with('#'))
    {
        match line.split_once(": ").filter(|_| !line.starts_with(' ')) {
            Some(heading) => (effect, advice) = heading,
            None => entries.extend(line.split_whitespace().map(|word| {
                let (pattern, ours) = word
                    .split_once('=')
                    .map_or((word, None), |(key, value)| (key, Some(value)));
                Entry {
                    pattern,
                    ours,
                    effect,
                    advice,
                }
            })),
        }
    }
    entries
});

fn entry(key: &str) -> Option<Entry> {
    let matches = |it: &&Entry| {
        it.pattern
            .strip_suffix('*')
            .map_or(it.pattern == key, |start| key.starts_with(start))
    };
    ENTRIES.iter().find(matches).copied()
}

/// Returns true if a ConfigMap has the name, the label or a key of ingress-nginx.
pub(super) fn is_of_controller(object: &Value) -> bool {
    let metadata = &object["metadata"];
    let names = [
        &metadata["name"],
        &metadata["namespace"],
        &metadata["labels"]["app.kubernetes.io/name"],
    ];
    let mut keys = object["data"].as_object().into_iter().flatten();
    let is_named = names
        .iter()
        .filter_map(|it| it.as_str())
        .any(|it| it.contains("ingress") && it.contains("nginx"));
    (is_named && metadata["name"] != "kube-root-ca.crt")
        || keys.any(|(key, _)| key.contains('-') && entry(key).is_some())
}

/// Returns the finding for a key, and whether it can affect Ingresses.
fn judge_key(key: &str, value: &str) -> (Finding, Option<Entry>) {
    let value = value.trim();
    let Some(entry) = entry(key) else {
        let advice = match key.parse::<u16>() {
            Ok(_) => "write a TCPRoute or a UDPRoute for this port",
            Err(_) => "is not read, and the check does not know what it would need",
        };
        return (Finding::differs(format!("`{key}`: {advice}")), None);
    };
    let is_off = entry.effect == "guard" && value == "false";
    if value.is_empty() || is_off || entry.ours.is_some_and(|it| it.eq_ignore_ascii_case(value)) {
        return (
            Finding::unchanged(format!(
                "`{key}`: needs nothing, because raftgate behaves in the same way"
            )),
            None,
        );
    }
    let verdict = match entry.effect {
        "guard" => MoveEffect::Refused,
        "none" => MoveEffect::Unchanged,
        _ => MoveEffect::Differs,
    };
    let message = format!("`{key}`: {}", entry.advice);
    (
        Finding { verdict, message },
        Some(entry).filter(|it| !matches!(it.effect, "none" | "operation")),
    )
}

/// Returns one finding for each key.
pub(super) fn judge(entries: &BTreeMap<String, String>) -> Vec<Finding> {
    entries
        .iter()
        .map(|(key, value)| judge_key(key, value).0)
        .collect()
}

/// Returns the findings for an Ingress with these annotations, if keys apply to it.
pub(super) fn effect_on(
    entries: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Vec<Finding> {
    let set = annotations
        .iter()
        .filter(|(_, value)| !value.trim().is_empty());
    let set = BTreeMap::from_iter(
        set.filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, value))),
    );
    let applies = |(key, value): &(&String, &String)| {
        judge_key(key, value).1.is_some() && !set.contains_key(key.as_str())
    };
    let keys = entries
        .iter()
        .filter(applies)
        .map(|(key, _)| format!("`{key}`"))
        .join(", ");
    let mut findings = Vec::from_iter(
        (!keys.is_empty()).then(|| format!("the ConfigMap's {keys} would no longer apply")),
    );
    if set.keys().any(|it| it.ends_with("-snippet"))
        && entries
            .get("allow-snippet-annotations")
            .is_some_and(|it| it != "true")
    {
        findings.push(
            "its snippets would apply, although the ConfigMap's `allow-snippet-annotations` \
             forbids them"
                .to_owned(),
        );
    }
    let words = entries
        .get("annotation-value-word-blocklist")
        .into_iter()
        .flat_map(|it| it.split(','));
    if let Some(word) = words
        .map(str::trim)
        .find(|word| !word.is_empty() && set.values().any(|it| it.contains(word)))
    {
        findings.push(format!(
            "it would be served, although the ConfigMap's `annotation-value-word-blocklist` has \
             {word:?}"
        ));
    }
    findings.into_iter().map(Finding::differs).collect()
}
