//! Checks a policy that is offered to Kubernetes routes, whose owners choose the backends.

use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;

pub(super) fn check(policy: &Object<'_>, report: &mut Report) {
    if !crate::managed::offers(policy, report) {
        return;
    }
    if let Some(field) = policy.get("respond") {
        field.fail(
            report,
            "cannot be combined with `offeredTo`, because it would replace the `respond` of other \
             policies",
        );
    }
    let at = |names: [&'static str; 3]| {
        let mut steps = names[1..].iter().filter(|it| !it.is_empty());
        steps.try_fold(policy.get(names[0])?, |field, name| field.peek(name))
    };
    let is_set = |field: &Cursor<'_>| !field.is_empty_list() && field.text() != "false";
    let passing = [
        ["authentication", "apiKey", "forward"],
        ["authentication", "basic", "forward"],
        ["externalAuth", "", ""],
        ["script", "secrets", ""],
        ["requestHeaderModifier", "set", ""],
        ["requestHeaderModifier", "add", ""],
        ["requestHeaderModifier", "setIfAbsent", ""],
    ];
    let issuers = at(["authentication", "jwt", ""]).and_then(|it| it.list(&mut Report::default()));
    let issuers = issuers
        .into_iter()
        .flatten()
        .chain(
            ["consumerJwt", "introspection"]
                .into_iter()
                .filter_map(|name| at(["authentication", name, ""])),
        )
        .filter(|it| it.peek("forward").is_none_or(|it| is_set(&it)));
    for field in passing
        .into_iter()
        .filter_map(at)
        .filter(is_set)
        .chain(issuers)
    {
        report.warn(
            field.path(),
            "can pass credentials to backends, which every namespace in `offeredTo` can choose",
        );
    }
}
