//! Tests reading resource files and locating errors in them.

use super::*;

fn read(text: &str) -> Result<Kept, DocumentError> {
    Kept::of_text("f.yaml", text)
}

#[test]
fn all_formats_produce_the_same_resource() {
    let forms = [
        "kind: Route\nname: a\nspec: {rules: []}\n",
        "kind: route\nmetadata: {name: a}\nspec: {rules: []}\n",
        "kind: ROUTE\nname: a\nmetadata: {name: a}\nspec: {rules: []} #\u{a0}comment\n",
        "---\nkind: Route\nname: a\nspec:\n  rules: []\n---\n",
        "{\"kind\": \"Route\",\n\t\"name\": \"a\", \"spec\": {\"rules\": []}}",
        "\u{feff}\n{\"kind\": \"Route\",\n\t\"name\": \"a\", \"spec\": {\"rules\": []}}",
        "[{\"kind\": \"Route\", \"name\": \"a\", \"spec\": {\"rules\": []}}]",
        "items:\n- {kind: Route, name: a, revision: 3, createdRevision: 1, updatedAt: x, spec: \
         {rules: []}}\n",
    ];
    for form in forms {
        assert_eq!(
            read(form).unwrap().values(),
            [json!({"kind": "Route", "name": "a", "spec": {"rules": []}})],
            "{form}"
        );
    }
    let mut text = String::new();
    read("kind: \"\\\"\"\nname: é\nspec: null").unwrap().items[0]
        .write("\"op\":\"put\",", &mut text);
    assert_eq!(text, r#"{"op":"put","kind":"\"","name":"é","spec":null}"#);
}

#[test]
fn errors_name_the_file_and_document() {
    let good = "kind: Route\nname: a\nspec: {}\n---\n";
    let script = [
        ("kind: Route\nspec: {}", "document 2: `name` is missing"),
        (
            "kind: Route\nname: b",
            "document 2: Route b: `spec` is missing",
        ),
        (
            "kind: Route\nname: 3\nspec: {}",
            "document 2: `name`: expected a string",
        ),
        (
            "kind: Route\nname: b\nspecs: {}\nspec: {}",
            "document 2: Route b: unknown field `specs`",
        ),
        (
            "kind: Route\nname: b\nmetadata: {name: c}\nspec: {}",
            "document 2: `name` and `metadata.name` differ",
        ),
        (
            "kind: Route\nmetadata: {name: b, namespace: c}\nspec: {}",
            "document 2: `metadata.namespace` is not supported",
        ),
        ("just text", "document 2: expected an object"),
        (
            "kind: Route\nkind: Service\nname: b\nspec: {}",
            "document 2: duplicate key \"kind\" in an object",
        ),
        (
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute",
            "document 2: /metadata is missing",
        ),
        ("kind: [", "document 2: did not find expected node content"),
        (
            "items:\n- {kind: Route, name: b, spec: {}}\n- {kind: Route}",
            "document 2, /items/1: `name` is missing",
        ),
        (
            "items: []\ncontinue: x",
            "document 2: unknown field `continue` next to `items`",
        ),
        (
            "items: []\nkind: RouteList",
            "document 2: unknown field `kind` next to `items`",
        ),
        ("items: {}", "document 2: `kind` is missing"),
    ];
    for (text, expected) in script {
        let message = read(&format!("{good}{text}")).unwrap_err().to_string();
        assert!(
            message.starts_with(&format!("f.yaml: {expected}")),
            "{text}\n  gave {message}"
        );
    }
    let message = read("{\"kind\": \"Route\", \"kind\": \"Route\"}")
        .unwrap_err()
        .to_string();
    assert!(
        message.starts_with("f.yaml: document 1: duplicate key \"kind\" in an object at line 1"),
        "{message}"
    );
    assert_eq!(
        read("# nothing\n").unwrap_err().to_string(),
        "f.yaml: no documents"
    );
    let missing = read_files(&["/no/such/file".into()], &mut Kept::default())
        .unwrap_err()
        .to_string();
    assert!(missing.starts_with("/no/such/file: "), "{missing}");
}

#[test]
fn request_pointers_are_mapped_to_file_locations() {
    let mut kept = Kept::default();
    let resource = |name| format!("{{kind: Route, name: {name}, spec: {{}}}}");
    let a = resource("a");
    let b = resource("b");
    for (name, text) in [
        (
            "f.yaml",
            format!("---\n{a}\n---\n---\n{b}\n---\nitems:\n- {a}\n- {b}\n---\n{a}"),
        ),
        (
            "g.json",
            format!("[{a}, {b}]")
                .replace("kind", "\"kind\"")
                .replace("name", "\"name\"")
                .replace("spec", "\"spec\"")
                .replace("Route", "\"Route\"")
                .replace(" a", "\"a\"")
                .replace(" b", "\"b\""),
        ),
    ] {
        read_file(name, text.as_bytes(), &mut kept).unwrap();
    }
    let Kept { files, items } = kept;
    let script = [
        (
            "/operations/1/spec/rules/0/matchs",
            "f.yaml: document 2 (Route b): /spec/rules/0/matchs",
        ),
        ("/items/0", "f.yaml: document 1 (Route a)"),
        (
            "/items/2/name",
            "f.yaml: document 3, /items/0 (Route a): /name",
        ),
        ("/items/3", "f.yaml: document 3, /items/1 (Route b)"),
        ("/items/4", "f.yaml: document 4 (Route a)"),
        (
            "/items/6/spec",
            "g.json: document 1, /items/1 (Route b): /spec",
        ),
        ("/items/7", "/items/7"),
        ("/preconditions/0", "/preconditions/0"),
    ];
    for (pointer, expected) in script {
        assert_eq!(files.locate(pointer, &items), expected);
    }
    assert_eq!(
        files.locate("/items/6/spec", &[]),
        "g.json: document 1, /items/1: /spec"
    );
    assert_eq!(files.runs.len(), 4);
}

#[test]
fn syntax_errors_name_the_cause_and_the_fix() {
    let yaml = "kind: Route\nname: a\nspec:\n  hostnames:\n  - a.test\n  rules: []\n";
    let json = "{\n\"kind\": \"Route\",\n\"name\": \"a\", \"spec\": {\"rules\": [1]}\n}\n";
    let comment = "JSON does not allow comments";
    for (text, from, to, expected) in [
        (yaml, "  hostnames", "\thostnames", "indented with a tab"),
        (yaml, "  rules", "\trules", "indented with a tab"),
        (
            yaml,
            "  ",
            "\u{a0}\u{a0}",
            "line 4: the line contains a no-break space",
        ),
        (
            yaml,
            "  rules",
            "\u{a0} rules",
            "line 6: the line contains a no-break space",
        ),
        (
            yaml,
            "name: ",
            "name:\u{a0}",
            "line 2: the line contains a no-break space",
        ),
        (
            yaml,
            "- ",
            "-\u{a0}",
            "line 5: the line contains a no-break space",
        ),
        (
            yaml,
            "kind",
            "```yaml\nkind",
            "line 1: the line is a Markdown code fence",
        ),
        (
            yaml,
            "kind",
            "\n  ```yaml\nkind",
            "line 2: the line is a Markdown code fence",
        ),
        (
            yaml,
            "kind",
            "~~~yaml\nkind",
            "line 1: the line is a Markdown code fence",
        ),
        (yaml, "name: a", "name:", "`name` is missing"),
        (yaml, "kind", "// comment\nkind", "starts with #"),
        (yaml, "a.test", "*.a.test", "needs quotes"),
        (json, "{\n", "// comment\n{\n", comment),
        (json, "{\n", "{ // comment\n", comment),
        (json, ",\n", ", // comment\n", comment),
        (json, "\"name\"", "/* comment */ \"name\"", comment),
        (json, "[1]", "[1 /* comment */]", comment),
        (json, "\n}\n", "\n}\n// comment\n", comment),
    ] {
        let text = text.replace(from, to);
        let message = read(&text).unwrap_err().to_string();
        assert!(message.contains(expected), "{text}\n  gave {message}");
    }
}

#[test]
fn a_no_break_space_in_text_is_preserved() {
    for (written, body) in [
        ("10\u{a0}€", "10\u{a0}€"),
        ("Prix\u{a0}:\u{a0}10", "Prix\u{a0}:\u{a0}10"),
        ("'\u{a0}a'", "\u{a0}a"),
        ("|\n    \u{a0}a:\u{a0}b\n", "\u{a0}a:\u{a0}b\n"),
    ] {
        let kept = read(&format!("kind: Policy\nname: a\nspec:\n  body: {written}")).unwrap();
        assert_eq!(kept.values()[0]["spec"]["body"], body);
    }
}
