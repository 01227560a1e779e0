//! Runs scripts through their examples.

mod interface;
mod lint;
mod steps;

use raftgate_model::Name;
use raftgate_model::spec::parse_policy;
use serde_json::{Value, json};

/// Returns the failure of the script with one example, or an empty string.
fn run(source: &str, example: &str) -> String {
    let example: Value = serde_norway::from_str(example).unwrap();
    let script = json!({
        "source": source, "maxBody": 64, "services": ["tenants"], "examples": [example],
        "config": {"sizes": [1, 2]}, "secrets": {"key": "hunter2"},
    });
    let spec = parse_policy(&json!({"script": script})).unwrap().spec;
    match crate::check(&Name::new("p").unwrap(), &spec.script.unwrap()) {
        Ok(mut checked) => checked.examples.remove(0).err().unwrap_or_default(),
        Err(failure) => failure.to_string(),
    }
}

/// Runs `statements` in line 2.
fn on_request(statements: &str, example: &str) -> String {
    run(
        &format!("function envoy_on_request(h)\n{statements}\nend"),
        example,
    )
}

#[test]
fn a_failure_names_its_line_and_cause() {
    let time = "line 2: it needs more than 10 ms of CPU time";
    let mut wrong = Vec::new();
    for (statements, expected) in [
        ("local x = = 1", "line 2: Expected identifier"),
        ("error('no ' .. secrets.key)", "line 2: no [hidden]"),
        ("local x = nil + 1", "line 2: attempt to perform arithmetic"),
        ("while true do end", time),
        (
            "while true do pcall(function() while true do end end) end",
            time,
        ),
        (
            "local function f() while true do pcall(f) end end f()",
            time,
        ),
        (
            "pcall(function() table.sort({1, 2, 3}, function() while true do end end) end)",
            time,
        ),
        (
            "pcall(string.find, ('a'):rep(40), ('a*'):rep(20) .. 'b')",
            time,
        ),
        ("local function f() return 1 + f() end f()", "line 2: "),
        (
            "local x = ('x'):rep(2 ^ 26)",
            "line 2: it needs more than 32 MiB of memory",
        ),
        (
            "('a'):rep(2 ^ 16):find(('a'):rep(2 ^ 15) .. 'b', 1, true)",
            "line 2: the pattern is too long",
        ),
        ("table.move({}, 1, 2 ^ 30, 2)", "line 2: table.move accepts"),
        ("string.find(nil, 'a')", "line 2: invalid argument"),
        (
            "local t = {} t[1] = t json.encode(t)",
            "line 2: cannot encode JSON",
        ),
        ("json.decode(('['):rep(500))", "line 2: cannot decode JSON"),
        (
            "h:headers():add('a', 'b\\r\\nc: d')",
            "line 2: the value of a contains a control",
        ),
        (
            "h:headers():add('a b', 'c')",
            "line 2: \"a b\" is not a header name",
        ),
        (
            "h:headers():add('a', ('x'):rep(70000))",
            "line 2: a script can add at most 64 KiB",
        ),
        (
            "h:headers():replace('Content-Length', 1)",
            "only the gateway can change the header content-length",
        ),
        (
            "h:headers():add('transfer-encoding', 'chunked')",
            "line 2: only the gateway can change",
        ),
        (
            "h:headers():add('X_Consumer', 'root')",
            "line 2: only the gateway can change",
        ),
        (
            "h:headers():replace(':path', '/a/%2e%2e/b')",
            "line 2: :path must start",
        ),
        (
            "h:respond({}, '')",
            "line 2: the headers lack [\":status\"]",
        ),
        (
            "h:httpCall('other', {}, '', 1)",
            "line 2: the service \"other\" is not in",
        ),
        (
            "h:httpCall('tenants', {[':method'] = 'GET', [':path'] = '/a'})",
            "the script calls tenants /a",
        ),
        (
            "math.abs = nil",
            "line 2: attempt to modify a readonly table",
        ),
        ("require('./x')", "line 2: there are no modules"),
        (
            "h:headers():add('a', nil)",
            "line 2: an argument must be a string, but is nil",
        ),
        (
            "print('at', 1, nil) error('no')",
            "line 2: no (logged: at 1 nil)",
        ),
        (
            "end function envoy_on_reponse(h)",
            "the gateway never calls envoy_on_reponse",
        ),
        (
            "h:trailers()",
            "line 2: attempt to call missing method 'trailers'",
        ),
    ] {
        let found = on_request(statements, "{}");
        if !found.starts_with(expected) {
            wrong.push(format!("{statements}: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn deeply_nested_source_is_refused_without_a_crash() {
    for (open, close) in [
        ("(", ")"),
        ("{", "}"),
        ("1+", ""),
        ("-", ""),
        ("function() return ", " end"),
        ("f(", ")"),
        ("`{", "}`"),
    ] {
        for depth in [150, 490, 990, 2500] {
            let expression = format!(
                "{}1{}",
                format!("{open} ").repeat(depth),
                close.repeat(depth)
            );
            let found = run(
                &format!(
                    "local function g() return {expression} end function envoy_on_request() end"
                ),
                "{}",
            );
            assert!(
                found.is_empty() && depth < 2500 || found.starts_with("line 1: "),
                "{open} {depth}: {found}"
            );
        }
    }
}

#[test]
fn the_sandbox_has_only_the_listed_globals() {
    let absent = "{'io', 'debug', 'package', 'loadstring', 'load', 'dofile', 'getfenv', \
                  'coroutine', 'buffer'}";
    let statements = format!(
        "for _, name in {absent} do assert(_G[name] == nil, name) end assert(not os.getenv and \
         not os.execute)"
    );
    assert_eq!(on_request(&statements, "{}"), "");
}

#[test]
fn a_response_is_final_even_if_the_script_catches_errors() {
    for statements in [
        "pcall(h.respond, h, {[':status'] = 403}) error('reached')",
        "pcall(string.gsub, 'a', 'a', function() h:respond({[':status'] = 403}) end)",
    ] {
        assert_eq!(on_request(statements, "{status: 403}"), "", "{statements}");
    }
}

#[test]
fn json_keeps_what_luau_cannot_represent() {
    let statements = "h:body():setBytes(json.encode(json.decode(h:body():getBytes())))";
    for body in [
        r#"{"a":[],"b":{},"c":[null,1,null],"d":null}"#,
        "[9007199254740993,-1,0.5,1e300,3000000000]",
        r#""\u0000ä""#,
    ] {
        let example = json!({"request": {"body": body}, "sent": {"body": body}});
        assert_eq!(on_request(statements, &example.to_string()), "");
    }
}

#[test]
fn crypto_matches_published_vectors() {
    // RFC 4231, test case 2, and FIPS 180-4.
    let statements = "assert(crypto.hmac('sha256', 'Jefe', 'what do ya want for nothing?'):sub(1, \
        16) == '5bdcc146bf60754e')
        assert(crypto.hash('sha1', 'abc', 'base64') == 'qZk+NkcGgWq6PiVxeFDCbJzQ2J0=')
        assert(crypto.base64Decode('_w') == '\\255' and not crypto.base64Decode('!'))
        assert(crypto.equal('a', 'a') and not crypto.equal('a', 'ab') and config.sizes[2] == 2)";
    assert_eq!(on_request(statements, "{}"), "");
}

#[test]
fn an_example_names_the_first_difference() {
    let statements = "h:headers():replace('x-a', h:body(true):length() .. secrets.key)";
    for (example, expected) in [
        (
            "{secrets: {key: k}, sent: {headers: {X-A: 0k, x-b: ''}}}",
            "",
        ),
        (
            "{sent: {headers: {x-a: '1'}}}",
            "sent: x-a is \"0[hidden]\", not \"1\"",
        ),
        ("{sent: {path: /a}}", "sent: path is \"/\", not \"/a\""),
        (
            "{response: {body: a}, received: {body: b}}",
            "received: body is \"a\", not \"b\"",
        ),
        ("{status: 401}", "the status is 200, not 401"),
        (
            "{calls: [{}]}",
            "the script makes fewer calls than `calls` lists",
        ),
        (
            &format!("{{request: {{body: {}}}, status: 413}}", "x".repeat(65)),
            "",
        ),
    ] {
        assert_eq!(on_request(statements, example), expected, "{example}");
    }
    assert!(run("local function envoy_on_request() end", "{}").starts_with("it defines neither"));
}
