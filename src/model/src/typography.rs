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

/// The advice for a code fence.
pub const FENCE_ADVICE: &str = "the line is a Markdown code fence; remove it";

/// Returns true if `line` opens or closes a block of code in Markdown.
pub fn is_fence(line: &str) -> bool {
    ["```", "~~~"]
        .iter()
        .any(|fence| line.trim_start().starts_with(fence))
}

/// Names the first code fence, special space or typographic quote in `line`, and the fix.
pub fn advice(line: &str) -> Option<String> {
    if is_fence(line) {
        return Some(FENCE_ADVICE.to_owned());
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
