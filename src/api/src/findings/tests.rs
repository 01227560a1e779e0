use std::{env, fs};

use raftgate_model::Kind;
use raftgate_testing::in_repository;

use super::codes::{self, ALL};
use super::*;

fn is_own(_: Kind, name: &str) -> bool {
    name.starts_with("shop-")
}

#[test]
fn no_code_shows_a_name_outside_the_scope() {
    let forms = [
        Fact::from((Kind::Route, "bank-web")),
        Fact::some_of([(Kind::Route, "shop-web"), (Kind::Policy, "bank-keys")]),
        Fact::from("GET bank.test/").revealing(Kind::Route, "bank-web"),
        Fact::unscoped("a text about bank-web"),
    ];
    for code in ALL {
        for (index, fact) in
            (0..code.facts.len()).flat_map(|index| forms.iter().map(move |fact| (index, fact)))
        {
            let mut facts = vec![Fact::from((Kind::Route, "shop-web")); code.facts.len()];
            facts[index] = fact.clone();
            let finding =
                Finding::new(code, facts).caused_by(Cause::Service("bank-api".to_owned()));
            let reported: Finding = serde_json::from_value(serde_json::json!(finding)).unwrap();
            let json = |knows| serde_json::json!(reported.render(knows)).to_string();
            assert!(json(&|_, _| true).contains("bank"));
            assert!(!json(&is_own).contains("bank"), "{}", json(&is_own));
        }
    }
}

#[test]
fn a_fact_is_never_read_as_a_template() {
    let finding = codes::host_covered_twice(
        (Kind::Certificate, "a"),
        "{other}",
        (Kind::Certificate, "b"),
    );
    assert!(
        finding
            .text()
            .contains("host \"{other}\" is also covered by certificate \"b\"")
    );
}

#[test]
fn every_placeholder_and_alert_exists() {
    let alerts = fs::read_to_string(in_repository("cluster/monitoring/alerts.yml")).unwrap();
    for code in ALL {
        let message = code.message(|name, form| {
            let style = form.split('|').next().unwrap();
            assert!(
                code.facts.contains(&name) && ["", ":name", ":plain", ":lower"].contains(&style),
                "{code:?}"
            );
            format!("<{name}>")
        });
        let mut shown = code
            .facts
            .iter()
            .skip(usize::from(code.class == Class::Advice));
        assert!(
            shown.all(|name| message.concat().contains(&format!("<{name}>"))),
            "{code:?}"
        );
        assert!(
            code.class
                .alert()
                .is_none_or(|name| alerts.contains(&format!("alert: Raftgate{name}\n"))),
            "{code:?}"
        );
    }
}

#[test]
fn only_findings_with_one_cause_are_merged() {
    let of = |service: &str| Cause::Service(service.to_owned());
    let all = [
        codes::route_failing((Kind::Route, "r"), "9", "").caused_by(of("a")),
        codes::breaker_open((Kind::Service, "a")).caused_by(of("a")),
        codes::breaker_open((Kind::Service, "b")).caused_by(of("b")),
        codes::harm_unexplained("3% fail").caused_by(of("a")),
        codes::guards_pending(),
    ];
    let merged = merged(all.map(|finding| finding.render(&|_, _| true)));
    assert!(merged.iter().map(|finding| finding.count).eq([3, 1, 1]));
    assert_eq!(
        merged[0].related,
        ["The breaker of service a is open. Too many requests failed."]
    );
}

/// `RECORD=1` writes the list.
#[test]
fn the_manual_lists_all_codes() {
    let path = in_repository("docs/reference/findings.md");
    let page = fs::read_to_string(&path).unwrap();
    let mut current = page.split_inclusive("|---|\n").next().unwrap().to_owned();
    for code in ALL {
        let class = code.class;
        current += &format!(
            "| `{}` | {}; {} | {} |\n",
            code.name(),
            class.level(),
            class.consequences(),
            code.outline()
        );
    }
    if env::var_os("RECORD").is_some() {
        fs::write(path, current).unwrap();
    } else {
        assert_eq!(page, current);
    }
}
