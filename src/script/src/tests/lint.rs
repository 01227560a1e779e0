//! Tests the warnings about a script's names.

use raftgate_model::Name;
use raftgate_model::spec::parse_policy;
use serde_json::json;

use crate::api::METHODS;

fn warnings(source: &str) -> String {
    let policy = json!({"script": {"source": source}});
    let script = parse_policy(&policy).unwrap().spec.script.unwrap();
    let checked = crate::check(&Name::new("p").unwrap(), &script).unwrap();
    Vec::from_iter(checked.warnings.iter().map(ToString::to_string)).join("\n")
}

#[test]
fn a_name_that_would_fail_gets_one_warning() {
    let far = format!(
        "{}h:trailers()",
        "local _ = {a = 1, b = 1.5, c = true}\n\n\n\n".repeat(150)
    );
    for (statements, expected) in [
        (
            "for chunk in h:bodyChunks() do end",
            "line 2: no object has the method `bodyChunks`",
        ),
        (
            "local a = ngx.var.uri\nngx.exit(403)",
            "line 2: the global `ngx` does not exist",
        ),
        (
            "do local a = 1 end print(a)",
            "line 2: the global `a` does not exist",
        ),
        (
            "local a = os.getenv('A')",
            "line 2: `os.getenv` does not exist",
        ),
        ("local a = require('cjson')", "line 2: `require` fails"),
        (&far, "line 602: no object has the method `trailers`"),
    ] {
        let found = warnings(&format!("function envoy_on_request(h)\n{statements}\nend"));
        assert!(
            found.starts_with(expected) && found.lines().count() == 1,
            "{statements:.80}: {found}"
        );
    }
}

#[test]
fn a_correct_script_gets_no_warning() {
    let source = "\u{feff}LIMIT = 3
        local cache, Class = {}, {greet = function() end}
        function string.starts(text, start) return text:sub(1, #start) == start end
        function Class:wave() end
        function helper(a: number, ...) return select('#', ...) + a end
        function envoy_on_request(h) -- ngx.var and h:trailers() are only in a comment
            local path, url = h:headers():get(':path'), {scheme = 'x = h:metadata()'}
            for index = 1, LIMIT do cache[index] = `{path:upper()}{url.scheme}{config.any}` end
            if path:starts('/') and string.starts(path, '/') and path ~= nil then Class:greet() Class:wave() end
            cache = {helper(1), math.pi, json.null}
        end";
    assert_eq!(warnings(source), "");
}

#[test]
fn the_list_of_methods_is_that_of_the_objects() {
    let listed = Vec::from_iter(METHODS.map(|it| format!("{it} = true"))).join(", ");
    let source = format!(
        "function envoy_on_request(h)
            local listed, found, info = {{{listed}}}, {{}}, h:streamInfo()
            for _, object in {{h, h:body(true), h:connection(), h:connection():ssl(), info, \
                info:dynamicMetadata(), h:headers()}} do
                for name in next, object do assert(listed[name], name) found[name] = true end
            end
            for name in listed do assert(found[name], name) end
        end"
    );
    assert_eq!(super::run(&source, "{}"), "");
}
