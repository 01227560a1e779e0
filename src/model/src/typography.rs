//! Artefacts in text that was copied from a web page or a word processor.
//!
//! Special spaces and quotes look right in an editor, so an error message must name them.

/// Returns true for a no-break space, or any other space that YAML, JSON and TOML read as text.
pub fn is_special_space(c: char) -> bool {
    matches!(
        c,
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{205f}' | '\u{2060}' | '\u{3000}'
    )
}

/// Names the first code fence, special space or typographic quote in `line`, and the fix.
pub fn advice(line: &str) -> Option<String> {
    if line.starts_with("```") {
        return Some("the line is a Markdown code fence; remove it".to_owned());
    }
    line.chars().find_map(|c| {
        let (name, fix) = match c {
            '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with an ordinary space"),
            '\u{200b}' | '\u{2060}' => ("an invisible character", "remove it"),
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "replace it with \""),
            _ if is_special_space(c) => ("a special space", "replace it with an ordinary space"),
            _ => return None,
        };
        let code = u32::from(c);
        Some(format!("the line contains {name} (U+{code:04X}); {fix}"))
    })
}
