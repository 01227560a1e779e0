//! Runs the controller's translation on objects from files, and reports how they would behave.
//!
//! Besides the controller's findings, the report has those that need no Event: the effects of
//! ingress-nginx's own settings (`config_map`, `flags`), and those in `review`.

mod config_map;
mod flags;
mod objects;
mod review;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::managed::{Budget, ManagedBy};
use raftgate_model::spec::IngressSettings;
use serde_json::Value;
use thiserror::Error;

pub(crate) use self::objects::Given;
use self::objects::{Key, key_of, texts};
pub use self::review::DIFFERENCES;

use crate::{Context, Finding, Ingress, Ingresses, plan_host};

const VERSION: &str = "networking.k8s.io/v1";

/// The choices for a check.
pub struct Options<'a> {
    /// The name of the `Discovery`, which limits the length of names.
    pub discovery: &'a Name,
    /// The controller's settings.
    pub settings: &'a IngressSettings,
    /// The class to check, or `None` for each class on its own.
    pub class: Option<&'a str>,
    /// Whether the user has stated `sslPassthrough`.
    pub has_chosen_passthrough: bool,
}

/// The reason why the input cannot be checked.
#[derive(Debug, Error)]
pub enum CheckError {
    /// The input has two versions of an Ingress.
    #[error("the input has the Ingress {0} twice; check each version on its own")]
    Twice(String),
    /// All Ingresses have another class.
    #[error("no Ingress has the class in --class; the input has {0}")]
    OtherClasses(String),
}

/// The result of a check.
#[derive(Default)]
pub struct Report {
    /// The findings of each object, by its kind, namespace and name. The worst is last.
    pub findings: BTreeMap<Key, BTreeSet<Finding>>,
    /// The objects that were not used, each with the reason.
    pub skipped: Vec<(Key, String)>,
    /// The kinds of objects that the input lacks, although they can change the result.
    pub missing: Vec<&'static str>,
}

/// An Ingress in the input.
struct Found<'a> {
    key: Key,
    class: Option<String>,
    annotations: BTreeMap<String, String>,
    object: &'a Value,
}

impl Report {
    fn note(&mut self, key: &Key, findings: impl IntoIterator<Item = Finding>) {
        self.findings
            .entry(key.clone())
            .or_default()
            .extend(findings);
    }

    fn note_for(&mut self, ingress: &Ingress, finding: Finding) {
        let owner = &ingress.owner;
        self.note(
            &[&owner.kind, &owner.namespace, &owner.name].map(String::clone),
            [finding],
        );
    }

    /// Returns the Ingresses of the wanted class.
    fn select<'a>(
        &mut self,
        given: &Given<'a>,
        wanted: Option<&str>,
    ) -> Result<Vec<Found<'a>>, CheckError> {
        let mut found = Vec::new();
        let mut other_classes = BTreeSet::new();
        for object in &given.ingresses {
            let key = key_of(object);
            let annotations = texts(&object["metadata"]["annotations"]);
            let named = Ingress::class(&annotations, &object["spec"]);
            let class = named.or(given.default_class).or(wanted).map(str::to_owned);
            if let Some(other) = class
                .as_ref()
                .filter(|it| wanted.is_some_and(|wanted| wanted != *it))
            {
                self.skipped
                    .push((key, format!("it has the class {other}")));
                other_classes.insert(other.clone());
                continue;
            }
            if self.findings.insert(key.clone(), BTreeSet::new()).is_some() {
                return Err(CheckError::Twice(key[1..].join("/")));
            }
            if named.or(given.default_class).is_none() {
                let text = "it has no class, so it is served only if the IngressClass is the \
                            default; pass that to the check, or set `ingressClassName`";
                self.note(&key, [Finding::differs(text)]);
            }
            match object["apiVersion"].as_str().is_none_or(|it| it == VERSION) {
                true => found.push(Found {
                    key,
                    class,
                    annotations,
                    object,
                }),
                false => self.note(
                    &key,
                    [Finding::refused(format!("`apiVersion` must be {VERSION}"))],
                ),
            }
        }
        match self.findings.is_empty() && !other_classes.is_empty() {
            true => Err(CheckError::OtherClasses(other_classes.iter().join(", "))),
            false => Ok(found),
        }
    }
}

/// Checks the Ingresses among `objects`.
///
/// # Errors
///
/// Fails if an Ingress occurs twice, or if none has the wanted class.
pub fn check(objects: &[Value], options: &Options<'_>) -> Result<Report, CheckError> {
    let mut report = Report::default();
    let mut given = Given::new(objects, &mut report.skipped);
    let found = report.select(&given, options.class)?;
    let has_other_class = |flags: &BTreeMap<&str, &str>| {
        flags
            .get("ingress-class")
            .zip(options.class)
            .is_some_and(|(own, wanted)| *own != wanted)
    };
    for (object, _) in given
        .controllers
        .extract_if(.., |(_, it)| has_other_class(it))
    {
        report.skipped.push((
            key_of(object),
            "its `--ingress-class` is another".to_owned(),
        ));
    }
    report.missing = given.missing();
    for object in &given.config_maps {
        report.note(&key_of(object), config_map::judge(&texts(&object["data"])));
    }
    let mut settings = options.settings.clone();
    let in_nginx = given
        .controllers
        .iter()
        .map(|(_, it)| it.contains_key(flags::PASSTHROUGH))
        .max();
    let passthrough = flags::judge_passthrough(in_nginx, options);
    if let Some(is_enabled) = in_nginx.filter(|_| !options.has_chosen_passthrough) {
        settings.allows_passthrough = is_enabled;
    }
    for (object, flags) in &given.controllers {
        report.note(&key_of(object), flags::judge(flags));
    }
    let config_maps = Vec::from_iter(given.config_maps.iter().map(|it| texts(&it["data"])));
    let mut classes: BTreeMap<_, Ingresses> = BTreeMap::new();
    for Found {
        key,
        class,
        annotations,
        object,
    } in &found
    {
        let owner = ManagedBy {
            created_at: object["metadata"]["creationTimestamp"]
                .as_str()
                .map(str::to_owned),
            ..ManagedBy::new(options.discovery, &key[0], &key[1], &key[2])
        };
        let ingress = Ingress::read(owner, annotations, &object["spec"], &settings);
        report.note(key, ingress.findings.iter().cloned());
        report.note(
            key,
            config_maps
                .iter()
                .flat_map(|it| config_map::effect_on(it, annotations)),
        );
        report.note(
            key,
            given
                .controllers
                .iter()
                .filter_map(|(_, it)| flags::effect_on(it, &ingress, annotations)),
        );
        report.note(
            key,
            passthrough
                .clone()
                .filter(|_| ingress.options.asks_for_passthrough),
        );
        review::of_ingress(&ingress, annotations, &mut report);
        classes
            .entry(class)
            .or_default()
            .set(&key[1], &key[2], Some(ingress));
    }
    for all in classes.values() {
        check_class(all, &given, options.discovery, &settings, &mut report);
    }
    Ok(report)
}

/// Plans the Ingresses of one class, and notes the findings that concern several of them.
fn check_class(
    all: &Ingresses,
    given: &Given<'_>,
    discovery: &Name,
    settings: &IngressSettings,
    report: &mut Report,
) {
    plan_all(discovery, settings, given, all)
        .into_iter()
        .for_each(|(ingress, finding)| report.note_for(ingress, finding));
    all.hosts()
        .for_each(|host| review::of_host(host, all, settings, report));
}

/// Returns the findings of all hosts, with the controller's division of the regular expressions.
fn plan_all<'a>(
    discovery: &Name,
    settings: &IngressSettings,
    cluster: &Given<'_>,
    all: &'a Ingresses,
) -> Vec<(&'a Ingress, Finding)> {
    let plan = |host, room: &dyn Fn(&Ingress, usize) -> usize| {
        plan_host(
            Context {
                discovery,
                settings,
                cluster,
                room,
            },
            host,
            all,
        )
    };
    let claim = |ingress: &Ingress, host: &'a str| {
        let ManagedBy {
            created_at,
            namespace,
            name,
            ..
        } = ingress.owner.clone();
        (created_at, namespace, name, host)
    };
    // The first pass finds the expressions that each Ingress needs on each host.
    let claims = RefCell::new(BTreeMap::new());
    for host in all.hosts() {
        plan(host, &|ingress, wanted| {
            claims.borrow_mut().insert(claim(ingress, host), wanted);
            wanted
        });
    }
    let mut budget = Budget::default();
    let mut granted = claims.into_inner();
    granted
        .iter_mut()
        .for_each(|(claim, count)| *count = budget.grant(&claim.1, *count));
    let findings = |host| {
        plan(host, &|ingress, wanted| {
            granted.get(&claim(ingress, host)).map_or(wanted, |it| *it)
        })
        .findings
    };
    all.hosts().flat_map(findings).collect()
}
