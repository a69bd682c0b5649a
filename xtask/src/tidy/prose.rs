//! Prose: what a machine can tell of whether a comment is understood at the first reading (STYLE.md, "Comments").
//!
//! Old comments break the rule by the hundred, so they are counted by crate, and `xtask/prose.txt` holds the counts
//! that are allowed. They only fall: `cargo xtask tidy --lower` writes what is left, and refuses when the sum has
//! risen.

use super::lengths::is_generated;
use super::{Finding, SourceFile, rust};
use std::collections::BTreeMap;
use std::fmt::Write;

/// Where the allowed counts stand, from the root.
pub(super) const ALLOWED: &str = "xtask/prose.txt";

const HEADER: &str = "# Comments that break the rule of STYLE.md, by crate: `cargo xtask tidy --prose [PATH..]` lists them.\n\
    # These numbers only fall: `cargo xtask tidy --lower` writes them.\n";

const COLUMNS_MAX: usize = 120;
const SENTENCE_WORDS_MAX: usize = 40;

/// A sentence that begins so has a subject without a name.
const NAMELESS: &[&str] = &["Who", "Whoever", "Whom", "Whose", "What", "Nobody"];

/// Before "behind" these mean a lower offset, or something that is left over; any other "behind" is a time or a place,
/// and means "after".
const BEFORE_BEHIND: &[&str] = &[
    "is", "are", "be", "was", "were", "far", "further", "fall", "falls", "fell", "lag", "lags", "left", "stay", "stays",
];
/// After "behind", within a few words, these mean protection.
const AFTER_BEHIND: &[&str] = &["lock", "mutex", "proxy", "balancer", "firewall"];
const AFTER_BEHIND_WORDS: usize = 4;

/// A place where a comment breaks the rule.
#[derive(Debug, PartialEq, Eq)]
struct Mark {
    /// From 1.
    line: usize,
    what: String,
}

/// The marks of a file's comments, in the order of their lines.
fn marks(file: &SourceFile) -> Vec<Mark> {
    if !file.path.ends_with(".rs") || is_generated(file) {
        return Vec::new();
    }
    let comments = rust::line_comments(&file.text);
    let lines: Vec<&str> = file.text.lines().collect();
    let columns = |line: usize| lines.get(line - 1).map_or(0, |text| text.chars().count());
    let mut found: Vec<Mark> = comments
        .iter()
        .filter(|(line, _)| columns(*line) > COLUMNS_MAX)
        .map(|(line, _)| Mark { line: *line, what: format!("{} columns, {COLUMNS_MAX} at most", columns(*line)) })
        .collect();
    for paragraph in paragraphs(&comments) {
        for sentence in sentences(&paragraph) {
            found.extend(judge(sentence));
        }
    }
    found.sort_by_key(|mark| mark.line);
    found
}

/// A word, with its line.
type Word<'a> = (usize, &'a str);

/// Comments on lines that follow each other are one text; an empty line, a list's next point and a fenced block part
/// it.
fn paragraphs<'a>(comments: &[(usize, &'a str)]) -> Vec<Vec<Word<'a>>> {
    let (mut found, mut last, mut fenced) = (vec![Vec::new()], (0, ""), false);
    for (line, comment) in comments {
        let text = comment.trim_start_matches(['/', '!']);
        let marker = &comment[..comment.len() - text.len()];
        let text = text.trim();
        let is_fence = text.starts_with("```");
        fenced ^= is_fence;
        let begins = text.is_empty() || text.starts_with(['-', '*', '#', '|']) || last != (line - 1, marker);
        last = (*line, marker);
        if begins || is_fence {
            found.push(Vec::new());
        }
        // A list's mark is no word.
        let text = text.strip_prefix("- ").or_else(|| text.strip_prefix("* ")).unwrap_or(text);
        if let Some(paragraph) = found.last_mut().filter(|_| !fenced && !is_fence) {
            paragraph.extend(text.split_whitespace().map(|word| (*line, word)));
        }
    }
    found
}

/// Words whose last point ends no sentence.
const ABBREVIATIONS: [&str; 2] = ["e.g.", "i.e."];

/// A sentence ends with its mark, before a word that can begin one.
fn sentences<'a, 'b>(paragraph: &'b [Word<'a>]) -> Vec<&'b [Word<'a>]> {
    let ends = |word: &str| {
        let word = word.trim_matches(['(', ')', '"', '*', '`']);
        word.ends_with(['.', '?', '!']) && !ABBREVIATIONS.contains(&word)
    };
    let begins = |word: &str| word.starts_with(|first: char| !first.is_lowercase());
    paragraph.chunk_by(|(_, word), (_, next)| !(ends(word) && begins(next))).collect()
}

fn judge(sentence: &[Word<'_>]) -> Vec<Mark> {
    let bare = |word: &str| word.trim_matches(|c: char| !c.is_alphanumeric()).to_owned();
    let words: Vec<String> = sentence.iter().map(|(_, word)| bare(word)).collect();
    let mark = |at: usize, what: &str| Mark { line: sentence[at].0, what: what.to_owned() };
    let mut found = Vec::new();
    if let Some(first) = words.first().filter(|first| NAMELESS.contains(&first.as_str())) {
        found.push(mark(0, &format!("a sentence begins with `{first}`: name its subject")));
    }
    if words.len() > SENTENCE_WORDS_MAX {
        found.push(mark(
            0,
            &format!("a sentence of {} words, {SENTENCE_WORDS_MAX} at most: one fact a sentence", words.len()),
        ));
    }
    for (at, word) in words.iter().enumerate() {
        if word == "whoever" {
            found.push(mark(at, "`whoever`: name who it is"));
        }
        let before = at.checked_sub(1).map_or("", |before| words[before].as_str());
        let mut after = words.iter().skip(at + 1).take(AFTER_BEHIND_WORDS);
        let is_meant = BEFORE_BEHIND.contains(&before) || after.any(|word| AFTER_BEHIND.contains(&word.as_str()));
        if word == "behind" && !is_meant {
            found.push(mark(at, "`behind` for a time or a place: say `after`"));
        }
    }
    found
}

/// The crate that a file belongs to, as a folder from the root.
fn crate_of(path: &str) -> &str {
    let depth = if path.starts_with("crates/") {
        3
    } else if path.starts_with("tests/") {
        2
    } else {
        1
    };
    path.match_indices('/').nth(depth - 1).map_or(path, |(at, _)| &path[..at])
}

fn count(files: &[SourceFile]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for file in files {
        let marks = marks(file).len();
        if marks > 0 {
            *counts.entry(crate_of(&file.path)).or_insert(0) += marks;
        }
    }
    counts
}

/// Reads lines of `CRATE COUNT`.
fn parse(allowed: &str) -> Result<BTreeMap<&str, usize>, String> {
    let read = |line| -> Option<(&str, usize)> {
        let (name, count) = str::split_once(line, ' ')?;
        Some((name, count.parse().ok()?))
    };
    let lines = allowed.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| read(line).ok_or_else(|| format!("{ALLOWED}: `{line}` is not `CRATE COUNT`"))).collect()
}

/// Compares every crate with what it is allowed.
pub(super) fn check(files: &[SourceFile], allowed: &str) -> Vec<Finding> {
    let (counts, allowed) = match parse(allowed) {
        Ok(allowed) => (count(files), allowed),
        Err(malformed) => return vec![Finding::new(ALLOWED, malformed)],
    };
    let mut findings = Vec::new();
    for (name, count) in &counts {
        let most = allowed.get(name).copied().unwrap_or(0);
        if *count > most {
            let what = format!(
                "{count} comments break the rule of STYLE.md, {most} may: mend the new ones, which `cargo xtask tidy --prose {name}` lists; \
                 `--lower` takes it over when files have moved here"
            );
            findings.push(Finding::new(*name, what));
        }
    }
    let fewer = allowed.iter().any(|(name, most)| counts.get(name).copied().unwrap_or(0) < *most);
    if fewer && findings.is_empty() {
        findings.push(Finding::wish(
            ALLOWED,
            "fewer comments break the rule than are allowed: run `cargo xtask tidy --lower`",
        ));
    }
    findings
}

/// The new text of [`ALLOWED`].
///
/// # Errors
/// When more comments than before break the rule. A crate alone may have more: files move.
pub(super) fn lower(files: &[SourceFile], allowed: &str) -> Result<String, String> {
    let (counts, before) = (count(files), parse(allowed)?);
    let (now, most): (usize, usize) = (counts.values().sum(), before.values().sum());
    if now > most {
        return Err(format!(
            "{now} comments break the rule of STYLE.md, {most} may: `cargo xtask tidy --prose` lists them"
        ));
    }
    let mut text = HEADER.to_owned();
    for (name, count) in counts {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name} {count}");
    }
    Ok(text)
}

/// Every mark in the files whose path begins with one of `paths`; with none, in all.
pub(super) fn list(files: &[SourceFile], paths: &[String]) -> Vec<String> {
    let chosen = |file: &&SourceFile| paths.is_empty() || paths.iter().any(|path| file.path.starts_with(path));
    let shown = |file: &SourceFile, mark: Mark| format!("{}:{}: {}", file.path, mark.line, mark.what);
    files.iter().filter(chosen).flat_map(|file| marks(file).into_iter().map(|mark| shown(file, mark))).collect()
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check, crate_of, lower, marks};

    const NONE: [usize; 0] = [];

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    /// The lines that are marked.
    fn lines(text: &str) -> Vec<usize> {
        marks(&file("crates/g/a/src/b.rs", text)).iter().map(|mark| mark.line).collect()
    }

    #[test]
    fn sentences_without_a_named_subject_are_caught_wherever_they_begin() {
        assert_eq!(lines("//! What a node is.\n"), [1]);
        assert_eq!(lines("/// Reads it. Who waits for it\n/// is told. Nobody else is.\nfn f() {}\n"), [1, 2]);
        assert_eq!(lines("/// - Whoever asks.\nlet a = 1; // Whom it may concern.\n"), [1, 2]);
        assert_eq!(lines("// The log is cut by whoever\n// follows.\n"), [1]);
    }

    #[test]
    fn sentences_that_name_their_subject_pass() {
        assert_eq!(lines("// The leader decides what is kept, and who may read, e.g. What.\n"), NONE);
        assert_eq!(lines("// Somewhat.\nlet a = \"What? // Who. Nobody\";\n"), NONE);
        assert_eq!(lines("/// ```\n/// What a command prints.\n/// ```\n"), NONE);
    }

    #[test]
    fn behind_is_caught_for_a_time_or_a_place_and_passes_for_a_lower_offset() {
        assert_eq!(lines("// The offset behind the last record.\n// It goes to the place\n// behind it.\n"), [1, 3]);
        assert_eq!(
            lines("// A follower that is behind. It lags behind the leader. The log is behind one short lock.\n"),
            NONE
        );
    }

    #[test]
    fn long_lines_and_long_sentences_are_caught() {
        let line = |columns: usize| format!("// {}\n", "x".repeat(columns - 3));
        assert_eq!((lines(&line(120)), lines(&line(121))), (vec![], vec![1]));
        let sentence = |words: usize| format!("// A{}.\n", "\n// b".repeat(words - 1));
        assert_eq!((lines(&sentence(40)), lines(&sentence(41))), (vec![], vec![1]));
        assert_eq!(lines(&format!("fn f() {{}} // {}\n", "é".repeat(100))), NONE, "columns are characters");
    }

    const BAD: &str = "//! What it is.\n";

    #[test]
    fn more_than_allowed_breaks_and_fewer_is_a_wish() {
        let files = [file("crates/g/a/src/b.rs", BAD), file("crates/g/a/src/c.rs", BAD)];
        let of = |allowed: &str| check(&files, allowed).iter().map(|finding| finding.wish).collect::<Vec<_>>();
        assert_eq!((of("crates/g/a 2\n"), of("crates/g/a 1\n"), of("")), (vec![], vec![false], vec![false]));
        assert_eq!((of("crates/g/a 3\n"), of("crates/g/a 2\ncrates/gone 1\n")), (vec![true], vec![true]));
        assert_eq!(of("<<<<<<< conflict\n"), [false]);
    }

    #[test]
    fn the_sum_only_falls_though_files_move() {
        let files = [file("crates/g/new/src/b.rs", BAD), file("fuzz/src/c.rs", BAD)];
        let text = lower(&files, "crates/g/a 3\n").expect("it falls");
        assert!(text.ends_with("\ncrates/g/new 1\nfuzz 1\n"), "{text}");
        assert_eq!(lower(&files, &text).as_ref(), Ok(&text));
        assert!(lower(&files, "crates/g/new 1\n").is_err());
    }

    #[test]
    fn a_crate_is_the_folder_that_has_its_manifest() {
        assert_eq!((crate_of("crates/g/a/src/b.rs"), crate_of("tests/a/src/b.rs")), ("crates/g/a", "tests/a"));
        assert_eq!(crate_of("xtask/src/tidy/rust.rs"), "xtask");
    }
}
