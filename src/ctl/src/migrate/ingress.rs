//! The command `ingress check`, which runs the controller's translation on a file.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use raftgate_api::documents::{Form, ResourceLocation, Sink, read_json, read_yaml};
use raftgate_ingress::check::{self, DIFFERENCES, Options, Report};
use raftgate_ingress::{Finding, MoveEffect};
use raftgate_model::Name;
use raftgate_model::spec::{IngressSettings, parse_kubernetes};
use serde_json::{Map, Value, json};

use crate::arguments::{IngressArguments, IngressCommand};
use crate::input::documents::LIMITS;
use crate::input::formats::{files_in, sniff};
use crate::output::print::{out, print_or_parse, table};

/// The objects in the files.
#[derive(Default)]
struct Objects {
    found: Vec<Value>,
    has_list: bool,
}

impl Sink for Objects {
    type Error = Infallible;

    fn resource(&mut self, _: ResourceLocation, value: Value) -> Result<(), Infallible> {
        self.found.push(value);
        Ok(())
    }

    fn envelope(&mut self, _: usize, _: Form, _: Map<String, Value>) -> Result<(), Infallible> {
        self.has_list = true;
        Ok(())
    }
}

fn read(paths: &[PathBuf]) -> anyhow::Result<Objects> {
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
    Ok(objects)
}

fn settings(arguments: &IngressArguments) -> anyhow::Result<IngressSettings> {
    let spec = json!({"type": "Kubernetes", "connection": "k8s", "ingress": {
        "authHosts": arguments.auth_hosts,
        "ignoreAnnotations": arguments.ignored,
        "sslPassthrough": arguments.ssl_passthrough.unwrap_or(true),
        "keepGuardedPrefixes": arguments.keep_guarded_prefixes,
    }});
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

fn verdict(findings: &BTreeSet<Finding>) -> MoveEffect {
    findings
        .last()
        .map_or(MoveEffect::Unchanged, |it| it.verdict)
}

fn print(report: &Report) {
    for ([kind, namespace, name], findings) in &report.findings {
        let result = match verdict(findings) {
            MoveEffect::Unchanged => "works unchanged",
            MoveEffect::Differs => "behaves differently",
            MoveEffect::Refused => "is refused",
        };
        out(format!("{kind} {namespace}/{name} {result}"));
        findings
            .iter()
            .rev()
            .for_each(|it| out(format!("  {}", it.message)));
    }
    for ([kind, namespace, name], reason) in &report.skipped {
        out(format!(
            "{kind} {namespace}/{name} is skipped, because {reason}"
        ));
    }
    out("\nThese defaults differ for every Ingress:\n");
    table(
        &["DEFAULT", "INGRESS-NGINX", "RAFTGATE"],
        &DIFFERENCES.map(|it| it.map(str::to_owned).into()),
    );
    if !report.missing.is_empty() {
        out(format!(
            "\nNot checked, because the input lacks them: {}",
            report.missing.join(", ")
        ));
    }
}

/// Runs `ingress check`, and returns the exit status.
///
/// # Errors
///
/// Fails if the files cannot be read.
pub fn run(IngressCommand::Check(arguments): &IngressCommand) -> anyhow::Result<ExitCode> {
    let objects = read(&arguments.files)?;
    let options = Options {
        discovery: &Name::new("k8s")?,
        settings: &settings(arguments)?,
        class: arguments.class.as_deref(),
        has_chosen_passthrough: arguments.ssl_passthrough.is_some(),
    };
    let report = check::check(&objects.found, &options)?;
    let is_empty_list = objects.has_list && report.skipped.is_empty();
    if !is_empty_list && !report.findings.keys().any(|[kind, ..]| kind == "Ingress") {
        bail!("the input has no Ingress; pass the output of `kubectl get ingress -A -o yaml`");
    }
    let count = |wanted| {
        report
            .findings
            .values()
            .filter(|it| verdict(it) == wanted)
            .count()
    };
    let [unchanged, differs, refused] = [
        MoveEffect::Unchanged,
        MoveEffect::Differs,
        MoveEffect::Refused,
    ]
    .map(count);
    let items = report.findings.iter().map(|([kind, namespace, name], it)| {
        json!({"kind": kind, "namespace": namespace, "name": name, "verdict": verdict(it), "findings": it})
    });
    let skipped = report.skipped.iter().map(|([kind, namespace, name], reason)| {
        json!({"kind": kind, "namespace": namespace, "name": name, "reason": reason})
    });
    let document = json!({
        "items": items.collect::<Value>(),
        "skipped": skipped.collect::<Value>(),
        "notChecked": report.missing,
        "counts": {"unchanged": unchanged, "differs": differs, "refused": refused},
        "defaults": DIFFERENCES.map(|[subject, nginx, raftgate]| json!({"subject": subject,
            "ingressNginx": nginx, "raftgate": raftgate})),
    });
    if print_or_parse::<Value>(document, arguments.output)?.is_some() {
        print(&report);
        out(format!(
            "\n{unchanged} unchanged, {differs} different, {refused} refused"
        ));
    }
    let has_failed = refused > 0 || (arguments.strict && differs > 0);
    Ok(if has_failed {
        crate::DIFFERS.into()
    } else {
        ExitCode::SUCCESS
    })
}
