//! The command `ingress check`, which runs the controller's translation on a file.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use itertools::Itertools as _;
use raftgate_api::documents::{Form, ResourceLocation, Sink, read_json, read_yaml};
use raftgate_ingress::{Context, DIFFERENCES, Finding, Ingress, Verdict, judge_setting, plan_host};
use serde_json::{Map, Value, json};

use super::arguments::IngressArguments;
use super::documents::LIMITS;
use super::formats::{files_in, sniff};
use super::print::{out, print_or_parse, table};
use crate::model::Name;
use crate::model::managed::{Budget, ManagedBy};
use crate::model::spec::{IngressSettings, parse_kubernetes};

const VERSION: &str = "networking.k8s.io/v1";

/// The Ingresses and ConfigMaps in the files.
#[derive(Default)]
struct Objects {
    found: Vec<Value>,
    has_list: bool,
}

impl Sink for Objects {
    type Error = Infallible;

    fn resource(&mut self, _: ResourceLocation, value: Value) -> Result<(), Infallible> {
        // The API server omits the kind in a list.
        let is_ingress = |it: &Value| it["rules"].is_array() || it["defaultBackend"].is_object();
        if value["kind"]
            .as_str()
            .map_or(is_ingress(&value["spec"]), |it| {
                matches!(it, "Ingress" | "ConfigMap")
            })
        {
            self.found.push(value);
        }
        Ok(())
    }

    fn envelope(&mut self, _: usize, _: Form, _: Map<String, Value>) -> Result<(), Infallible> {
        self.has_list = true;
        Ok(())
    }
}

/// The findings of each object, by its kind, namespace and name.
type Findings = BTreeMap<[String; 3], BTreeSet<Finding>>;

fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<Value>> {
    let mut objects = Objects::default();
    for path in paths {
        for file in if path.is_dir() {
            files_in(path)?
        } else {
            vec![path.clone()]
        } {
            let mut read = || -> anyhow::Result<()> {
                let input: Box<dyn Read> = if file.as_os_str() == "-" {
                    Box::new(io::stdin())
                } else {
                    Box::new(File::open(&file)?)
                };
                match sniff(input, &LIMITS)? {
                    (true, text) => read_json(text, &mut objects, &LIMITS)?,
                    (false, text) => read_yaml(text, &mut objects, &LIMITS)?,
                };
                Ok(())
            };
            read().with_context(|| file.display().to_string())?;
        }
    }
    if !objects.has_list && objects.found.iter().all(|it| it["kind"] == "ConfigMap") {
        bail!("the input has no Ingress; pass the output of `kubectl get ingress -A -o yaml`");
    }
    Ok(objects.found)
}

/// Returns the entries of an object as texts, also those that lack their quotes.
fn texts(object: &Value) -> BTreeMap<String, String> {
    let entries = object
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, it)| !it.is_null());
    entries
        .map(|(name, it)| {
            (
                name.clone(),
                it.as_str().map_or_else(|| it.to_string(), str::to_owned),
            )
        })
        .collect()
}

fn settings(arguments: &IngressArguments) -> anyhow::Result<IngressSettings> {
    let spec = json!({"type": "Kubernetes", "connection": "k8s", "ingress": {"authHosts": arguments.auth_hosts, "ignoreAnnotations": arguments.ignored}});
    let parsed = parse_kubernetes(&spec)
        .context("no settings")?
        .map_err(|errors| {
            let texts: Vec<_> = errors
                .iter()
                .map(|it| format!("{}: {}", it.path, it.message))
                .collect();
            anyhow!(
                "--auth-host or --ignore-annotation is not valid: {}",
                texts.join("; ")
            )
        })?;
    parsed.spec.ingress.context("no settings")
}

fn judge(objects: &[Value], arguments: &IngressArguments) -> anyhow::Result<Findings> {
    let settings = &settings(arguments)?;
    let discovery = &Name::new("k8s")?;
    let refused = |message| Finding {
        verdict: Verdict::Refused,
        message,
    };
    let mut findings = Findings::new();
    let mut ingresses = BTreeMap::new();
    let mut other_classes = BTreeSet::new();
    for object in objects {
        let field = |name: &str| {
            object["metadata"][name]
                .as_str()
                .or(object["metadata"]["generateName"]
                    .as_str()
                    .filter(|_| name == "name"))
        };
        let kind = object["kind"].as_str().unwrap_or("Ingress");
        let key = [
            kind,
            field("namespace").unwrap_or("default"),
            field("name").unwrap_or("unnamed"),
        ]
        .map(str::to_owned);
        if kind == "ConfigMap" {
            for (name, value) in texts(&object["data"]) {
                if let Some(finding) = judge_setting(&name, &value) {
                    findings.entry(key.clone()).or_default().insert(finding);
                }
            }
            continue;
        }
        let annotations = texts(&object["metadata"]["annotations"]);
        let class = Ingress::class(&annotations, &object["spec"])
            .or(arguments.class.as_deref())
            .map(str::to_owned);
        if arguments.class.is_some() && class != arguments.class {
            other_classes.extend(class);
            continue;
        }
        if findings.contains_key(&key) {
            bail!(
                "the input has the Ingress {}/{} twice; check each version on its own",
                key[1],
                key[2]
            );
        }
        if object["apiVersion"]
            .as_str()
            .is_some_and(|it| it != VERSION)
        {
            findings.insert(
                key,
                [refused(format!("`apiVersion` must be {VERSION}"))].into(),
            );
            continue;
        }
        let owner = ManagedBy {
            created_at: field("creationTimestamp").map(str::to_owned),
            ..ManagedBy::new(discovery, kind, &key[1], &key[2])
        };
        let ingress = Ingress::read(owner, &annotations, &object["spec"], settings);
        findings.insert(key.clone(), ingress.findings.iter().cloned().collect());
        ingresses.insert(key, (class, ingress));
    }
    if ingresses.is_empty() && !other_classes.is_empty() {
        let classes = Vec::from_iter(other_classes).join(", ");
        bail!("no Ingress has the class in --class; the input has {classes}");
    }
    let mut hosts: BTreeMap<_, Vec<&Ingress>> = BTreeMap::new();
    for (class, ingress) in ingresses.values() {
        ingress.hosts().for_each(|host| {
            hosts
                .entry((class, host.to_owned()))
                .or_default()
                .push(ingress)
        });
    }
    let plan = |class, host: &str, room: &dyn Fn(&Ingress, usize) -> usize| {
        let members = |host: &str| {
            hosts
                .get(&(class, host.to_owned()))
                .cloned()
                .unwrap_or_default()
        };
        plan_host(
            Context {
                discovery,
                settings,
                cluster: None,
                room,
            },
            host,
            members,
        )
    };
    // The first pass finds the expressions that each Ingress needs on each host.
    let claims = RefCell::new(Vec::new());
    for ((class, host), members) in &hosts {
        plan(*class, host, &|ingress, wanted| {
            let member = members.iter().find(|it| it.owner == ingress.owner);
            claims
                .borrow_mut()
                .extend(member.map(|it| (it.age(), host, wanted)));
            wanted
        });
    }
    let mut budget = Budget::default();
    let claims = claims.into_inner().into_iter().sorted();
    let granted: BTreeMap<_, _> = claims
        .map(|(age, host, wanted)| ((age, host), budget.grant(age.1, wanted)))
        .collect();
    for (class, host) in hosts.keys() {
        let room = |ingress: &Ingress, wanted| {
            granted.get(&(ingress.age(), host)).map_or(wanted, |it| *it)
        };
        let plan = plan(*class, host, &room);
        for (Ingress { owner, .. }, finding) in plan.findings {
            findings
                .entry([&owner.kind, &owner.namespace, &owner.name].map(String::clone))
                .or_default()
                .insert(finding);
        }
    }
    Ok(findings)
}

fn verdict(findings: &BTreeSet<Finding>) -> Verdict {
    findings.last().map_or(Verdict::Unchanged, |it| it.verdict)
}

pub(super) fn check(arguments: &IngressArguments) -> anyhow::Result<ExitCode> {
    let all = judge(&read(&arguments.files)?, arguments)?;
    let count = |wanted| all.values().filter(|it| verdict(it) == wanted).count();
    let [unchanged, differs, refused] =
        [Verdict::Unchanged, Verdict::Differs, Verdict::Refused].map(count);
    let items = all.iter().map(|([kind, namespace, name], it)| {
        json!({"kind": kind, "namespace": namespace, "name": name, "verdict": verdict(it), "findings": it})
    });
    let report = json!({
        "items": items.collect::<Value>(),
        "counts": {"unchanged": unchanged, "differs": differs, "refused": refused},
        "defaults": DIFFERENCES.map(|[subject, nginx, raftgate]| json!({"subject": subject, "ingressNginx": nginx, "raftgate": raftgate})),
    });
    if print_or_parse::<Value>(report, arguments.output)?.is_some() {
        for ([kind, namespace, name], findings) in &all {
            let result = match verdict(findings) {
                Verdict::Unchanged => "works unchanged",
                Verdict::Differs => "behaves differently",
                Verdict::Refused => "is refused",
            };
            out(format!("{kind} {namespace}/{name} {result}"));
            findings
                .iter()
                .rev()
                .for_each(|it| out(format!("  {}", it.message)));
        }
        out("");
        table(
            &["DEFAULT", "INGRESS-NGINX", "RAFTGATE"],
            &DIFFERENCES.map(|it| it.map(str::to_owned).into()),
        );
        out(format!(
            "\n{unchanged} unchanged, {differs} different, {refused} refused"
        ));
    }
    let has_failed = refused > 0 || (arguments.strict && differs > 0);
    Ok(if has_failed {
        super::DIFFERS.into()
    } else {
        ExitCode::SUCCESS
    })
}
