//! Tests the settings of logins.

use super::*;

fn policy(oidc: &str, sections: &str) -> Value {
    let mut policy: Value = serde_norway::from_str(sections).unwrap();
    let mut login = json!({"issuer": "https://login.example.com", "clientId": "wiki"});
    let fields: serde_json::Map<_, _> = serde_norway::from_str(oidc).unwrap();
    login.as_object_mut().unwrap().extend(fields);
    policy["authentication"]["oidc"] = login;
    policy
}

#[test]
fn a_setting_that_could_not_work_is_refused() {
    for (oidc, path, message) in [
        (
            "forwardAccessToken: true",
            "forwardAccessToken",
            "add `renewal: {}`",
        ),
        ("emailDomains: []", "emailDomains", "must not be empty"),
        (
            "emailDomains: ['*.example.com']",
            "emailDomains/0",
            "without @ or *",
        ),
        (
            "emailDomains: ['@example.com']",
            "emailDomains/0",
            "without @ or *",
        ),
        (
            "tenants: [11111111-2222-3333-4444-555555555555]",
            "tenants",
            "/organizations/",
        ),
        ("tenants: [example.com]", "tenants/0", "GUID"),
        (
            "parameters: {redirect_uri: a}",
            "parameters",
            "the gateway decides",
        ),
        ("parameters: {'a&b': a}", "parameters", "must consist of"),
        (
            "clientAuthentication: client_secret_post",
            "clientAuthentication",
            "needs `clientSecret`",
        ),
        ("groups: ['a ']", "groups/0", "inner spaces"),
    ] {
        let document = policy(oidc, "{}");
        let errors = parse_policy(&document).unwrap_err();
        assert_errors(
            &document,
            &errors,
            &[(&format!("/authentication/oidc/{path}"), message)],
        );
    }
}

#[test]
fn a_policy_that_would_lock_users_out_gets_a_warning() {
    let access = "access: {allow: [{groups: [staff]}]}";
    for (oidc, expected) in [
        (
            "groups: [ops]",
            r#"/authentication/oidc/groups: omits the group "staff""#,
        ),
        (
            "issuer: https://login.microsoftonline.com/common/v2.0",
            "/authentication/oidc/issuer: stands for all tenants",
        ),
        ("groups: [ops, staff]", ""),
    ] {
        let warnings = parse_policy(&policy(oidc, access))
            .unwrap()
            .warnings
            .concat();
        assert!(
            warnings.starts_with(expected) && warnings.is_empty() == expected.is_empty(),
            "{warnings}"
        );
    }
}
