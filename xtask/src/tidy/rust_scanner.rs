//! Just enough Rust for tidy: source with comments and literals blanked out, functions with their
//! lines, test regions.
//!
//! Not a parser: it knows strings, raw strings, chars against lifetimes, nested comments and braces, which is all that
//! the rules need, and costs no dependency.

/// Replaces every comment, string and char literal with spaces. Line breaks are kept, so line numbers do not change.
pub(super) fn mask_comments_and_literals(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let end = literal_end(bytes, at);
        if end == at {
            out.push(bytes[at]);
            at += 1;
        } else {
            out.extend(
                bytes[at..end]
                    .iter()
                    .map(|&byte| if byte == b'\n' { b'\n' } else { b' ' }),
            );
            at = end;
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// Returns the end of the comment or literal that starts at `at`, or `at` if none starts there.
fn literal_end(bytes: &[u8], at: usize) -> usize {
    let rest = &bytes[at..];
    let in_word = at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    if rest.starts_with(b"//") {
        return at
            + rest
                .iter()
                .position(|&byte| byte == b'\n')
                .unwrap_or(rest.len());
    }
    if rest.starts_with(b"/*") {
        return block_comment_end(bytes, at);
    }
    if rest[0] == b'"' {
        return string_end(bytes, at + 1);
    }
    if !in_word && (rest[0] == b'r' || rest.starts_with(b"br") || rest.starts_with(b"cr")) {
        return raw_string_end(bytes, at);
    }
    if rest[0] == b'\'' {
        return char_literal_end(bytes, at);
    }
    at
}

fn block_comment_end(bytes: &[u8], start: usize) -> usize {
    let (mut at, mut depth) = (start + 2, 1);
    while at < bytes.len() && depth > 0 {
        match &bytes[at..bytes.len().min(at + 2)] {
            b"/*" => (at, depth) = (at + 2, depth + 1),
            b"*/" => (at, depth) = (at + 2, depth - 1),
            _ => at += 1,
        }
    }
    at
}

fn string_end(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() {
        match bytes[at] {
            b'\\' => at += 2,
            b'"' => return at + 1,
            _ => at += 1,
        }
    }
    bytes.len()
}

fn raw_string_end(bytes: &[u8], start: usize) -> usize {
    let prefix_len = if bytes[start] == b'r' { 1 } else { 2 };
    let hashes = bytes[start + prefix_len..]
        .iter()
        .take_while(|&&byte| byte == b'#')
        .count();
    let open = start + prefix_len + hashes;
    if bytes.get(open) != Some(&b'"') {
        return start;
    }
    let mut close = vec![b'"'];
    close.extend(std::iter::repeat_n(b'#', hashes));
    let found = bytes[open + 1..]
        .windows(close.len())
        .position(|window| window == close);
    found.map_or(bytes.len(), |position| open + 1 + position + close.len())
}

/// Returns the end of a char literal, or `start` for a lifetime.
fn char_literal_end(bytes: &[u8], start: usize) -> usize {
    if bytes.get(start + 1) == Some(&b'\\') {
        let close = bytes[start + 3..].iter().position(|&byte| byte == b'\'');
        return close.map_or(start, |position| start + 3 + position + 1);
    }
    let text = &bytes[start + 1..bytes.len().min(start + 6)];
    let width = text.first().map_or(0, |&byte| match byte {
        0..0x80 => 1,
        0x80..0xe0 => 2,
        0xe0..0xf0 => 3,
        _ => 4,
    });
    if text.get(width) == Some(&b'\'') {
        start + width + 2
    } else {
        start
    }
}

/// A function with a body.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: String,
    /// The 1-based line of the `fn` keyword.
    pub(super) start_line: usize,
    /// The number of lines from `fn` to the closing brace, inclusive.
    pub(super) line_count: usize,
}

/// Returns all functions in `blanked`, including nested ones. `blanked` is source text whose comments and literals were
/// replaced by [`mask_comments_and_literals`].
pub(super) fn find_functions(blanked: &str) -> Vec<Function> {
    let bytes = blanked.as_bytes();
    let mut found = Vec::new();
    for (at, _) in blanked.match_indices("fn ") {
        if at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_') {
            continue;
        }
        let name: String = blanked[at + 3..]
            .chars()
            .take_while(|&c| c.is_alphanumeric() || c == '_')
            .collect();
        let Some(end) = (!name.is_empty()).then(|| body_end(bytes, at)).flatten() else {
            continue;
        };
        let start_line = 1 + count_newlines(&bytes[..at]);
        found.push(Function {
            name,
            start_line,
            line_count: 1 + count_newlines(&bytes[at..end]),
        });
    }
    found
}

fn count_newlines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|&&byte| byte == b'\n').count()
}

/// Returns the end of the body of the item at `start`. Returns `None` if the item has no body and ends with `;`, like a
/// method declaration in a trait.
fn body_end(bytes: &[u8], start: usize) -> Option<usize> {
    let (mut braces, mut brackets) = (0_usize, 0_usize);
    for (at, &byte) in bytes.iter().enumerate().skip(start) {
        match byte {
            b'(' | b'[' => brackets += 1,
            b')' | b']' => brackets = brackets.saturating_sub(1),
            b';' if braces == 0 && brackets == 0 => return None,
            b'{' => braces += 1,
            b'}' => {
                braces = braces.checked_sub(1)?;
                if braces == 0 {
                    return Some(at + 1);
                }
            }
            _ => {}
        }
    }
    None
}

/// Returns the 1-based, inclusive line ranges of the `#[cfg(test)]` modules and functions in `blanked`, which is the
/// output of [`mask_comments_and_literals`].
pub(super) fn test_regions(blanked: &str) -> Vec<(usize, usize)> {
    let bytes = blanked.as_bytes();
    let starts = blanked.match_indices("#[cfg(test)]");
    starts
        .filter_map(|(at, mark)| {
            let end = body_end(bytes, at + mark.len())?;
            Some((
                1 + count_newlines(&bytes[..at]),
                1 + count_newlines(&bytes[..end]),
            ))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{find_functions, mask_comments_and_literals, test_regions};

    #[test]
    fn masking_removes_comments_and_literals_but_keeps_line_count() {
        let text = "a /* x /* y */ z */ b // c\nlet s = \"fn \\\" {\"; let r = r#\"}\"\n\"#; let c = '{'; let q = '\\''; fn f<'a>() {}\n";
        let got = mask_comments_and_literals(text);
        assert_eq!(got.lines().count(), text.lines().count());
        assert!(
            !got.contains('x') && !got.contains('z') && !got.contains("\\"),
            "{got}"
        );
        assert_eq!(got.matches('{').count(), 1, "{got}");
        assert!(got.contains("fn f<'a>() {}"), "{got}");
    }

    #[test]
    fn function_lines_are_counted_and_declarations_skipped() {
        let found = find_functions(&mask_comments_and_literals(
            "trait T { fn a(&self, x: [u8; 3]); }\nimpl X {\n  fn b(x: [u8; 3]) -> u8 {\n    1\n  }\n}\n",
        ));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(
            (
                found[0].name.as_str(),
                found[0].start_line,
                found[0].line_count
            ),
            ("b", 3, 3)
        );
    }

    #[test]
    fn test_regions_include_inline_test_modules_but_not_mod_declarations() {
        assert_eq!(
            test_regions("fn a() {}\n#[cfg(test)]\nmod tests {\n  fn b() {}\n}\n"),
            [(2, 5)]
        );
        assert_eq!(test_regions("#[cfg(test)]\nmod tests;\nfn a() {}\n"), []);
    }
}
