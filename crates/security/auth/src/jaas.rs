//! Parser for `sasl.jaas.config` values: `CLASS required NAME="VALUE" NAME=VALUE;`, and for JAAS files, which have
//! such login modules in sections: `KafkaServer { MODULE MODULE };`. Both can have Java's `//` and `/* */` comments.

use std::collections::BTreeMap;
use std::fmt;
use types::ConfigError;

/// The characters that are tokens of their own in a config value.
const VALUE_SYMBOLS: &[char] = &['=', ';'];
/// The characters that are tokens of their own in a file.
const FILE_SYMBOLS: &[char] = &['=', ';', '{', '}'];

/// The login modules in each section of a JAAS file, by the section's name.
pub type JaasSections = BTreeMap<String, Vec<LoginModule>>;

/// A login module and its options. `Debug` omits the options because they contain passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The Java class.
    pub class: String,
    /// The module's options.
    pub options: BTreeMap<String, String>,
}

impl fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginModule")
            .field("class", &self.class)
            .finish_non_exhaustive()
    }
}

impl LoginModule {
    /// Returns the class name without its package, such as `PlainLoginModule`.
    #[must_use]
    pub fn simple_class_name(&self) -> &str {
        self.class.rsplit('.').next().unwrap_or_default()
    }

    /// Returns an option's value if it is set and not empty.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the PLAIN users and passwords, from options of the form `user_NAME="PASSWORD"`.
    pub fn users(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options
            .iter()
            .filter_map(|(name, password)| Some((name.strip_prefix("user_")?, password.as_str())))
    }

    /// Returns the module as a value of `sasl.jaas.config`, on one line. The value includes the passwords.
    #[must_use]
    pub fn to_config_value(&self) -> String {
        let mut text = format!("{} required", self.class);

        for (name, value) in &self.options {
            let is_word = |c: char| c.is_alphanumeric() || "_-.".contains(c);
            if !name.is_empty() && name.chars().all(is_word) {
                text.push_str(&format!(" {name}={}", quote(value)));
            } else {
                text.push_str(&format!(" {}={}", quote(name), quote(value)));
            }
        }

        text + ";"
    }
}

/// Parses a JAAS config with exactly one login module.
///
/// # Errors
/// Returns a description of the syntax error. It omits the input, which may contain a password.
pub fn parse_login_module(text: &str) -> Result<LoginModule, ConfigError> {
    let mut tokens = JaasTokenizer {
        rest: text,
        symbols: VALUE_SYMBOLS,
    };
    let class = tokens.next()?;
    let module = parse_module(class, &mut tokens)?;

    if tokens.next()?.is_some() {
        return Err(
            "more than one login module is specified: configure each mechanism separately with \
             listener.name.LISTENER.MECHANISM.sasl.jaas.config"
                .into(),
        );
    }

    Ok(module)
}

/// Decodes and parses a JAAS file.
///
/// # Errors
/// Returns the line and a description of the error. It omits the input, which may contain a password.
pub fn parse_jaas_file(bytes: &[u8]) -> Result<JaasSections, ConfigError> {
    let text =
        text_file::decode_commented(bytes, without_comments).map_err(|error| error.to_string())?;
    let mut tokens = JaasTokenizer {
        rest: &text,
        symbols: FILE_SYMBOLS,
    };

    parse_sections(&mut tokens).map_err(|error| {
        let line = text[..text.len() - tokens.rest.len()].matches('\n').count() + 1;
        format!("line {line}: {error}").into()
    })
}

fn without_comments(text: &str) -> String {
    let mut tokens = JaasTokenizer {
        rest: text,
        symbols: FILE_SYMBOLS,
    };

    let mut kept = String::new();
    while let Ok(Some(token)) = tokens.next() {
        kept.push_str(&token.text);
    }
    kept
}

fn parse_sections(tokens: &mut JaasTokenizer<'_>) -> Result<JaasSections, ConfigError> {
    let mut sections = JaasSections::new();

    while let Some(name) = tokens.next()? {
        if name.is_symbol(";") {
            continue;
        }
        if !tokens.next()?.is_some_and(|token| token.is_symbol("{")) {
            return Err("expected a section, such as `KafkaServer { ... };`".into());
        }
        // Java rejects this too. Using either section could keep an old password valid.
        if sections.contains_key(&name.text) {
            return Err(format!("the section {} appears twice: remove one", name.text).into());
        }

        sections.insert(name.text, parse_section_modules(tokens)?);
    }

    Ok(sections)
}

/// Parses login modules up to and including the closing brace.
fn parse_section_modules(tokens: &mut JaasTokenizer<'_>) -> Result<Vec<LoginModule>, ConfigError> {
    let mut modules = Vec::new();

    loop {
        let class = tokens.next()?.ok_or("a section has no closing brace")?;
        if class.is_symbol("}") {
            return Ok(modules);
        }
        modules.push(parse_module(Some(class), tokens)?);
    }
}

/// Parses the rest of the login module whose first token is `class`, up to and including the semicolon.
fn parse_module(
    class: Option<JaasToken>,
    tokens: &mut JaasTokenizer<'_>,
) -> Result<LoginModule, ConfigError> {
    let class = match class {
        Some(token) if !token.is_quoted => token.text,
        _ => return Err("no login module is specified".into()),
    };

    let flag = match tokens.next()? {
        Some(token) => token.text.to_ascii_lowercase(),
        None => String::new(),
    };
    if !["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()) {
        return Err("expected `required` after the name of the login module".into());
    }

    let options = parse_options(tokens)?;
    Ok(LoginModule { class, options })
}

/// Parses `NAME=VALUE` pairs up to and including the semicolon.
fn parse_options(tokens: &mut JaasTokenizer<'_>) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut options = BTreeMap::new();

    loop {
        let name = tokens
            .next()?
            .filter(|token| !token.is_symbol("}"))
            .ok_or("missing semicolon at the end")?;
        if name.is_symbol(";") {
            return Ok(options);
        }

        let separator = tokens.next()?;
        let has_equals = separator.is_some_and(|token| token.is_symbol("="));
        match tokens.next()? {
            Some(value)
                if has_equals
                    && !value.is_symbol(";")
                    && !value.is_symbol("=")
                    && !value.is_symbol("}") =>
            {
                options.insert(name.text, value.text);
            }
            _ => {
                // After an unescaped quote, the option's name may be the rest of a password.
                let number = options.len() + 1;
                let reason = format!("option {number} has no value: expected NAME=\"VALUE\"");
                return Err(reason.into());
            }
        }
    }
}

struct JaasToken {
    text: String,
    is_quoted: bool,
}

impl JaasToken {
    fn is_symbol(&self, symbol: &str) -> bool {
        !self.is_quoted && self.text == symbol
    }
}

/// Tokenizer for a JAAS config: names, quoted values and symbols.
struct JaasTokenizer<'t> {
    rest: &'t str,
    symbols: &'static [char],
}

impl JaasTokenizer<'_> {
    /// Reads the next token: a quoted value, a symbol or a word. Returns `None` at the end of the text.
    fn next(&mut self) -> Result<Option<JaasToken>, ConfigError> {
        self.skip_space_and_comments()?;
        let Some(first) = self.rest.chars().next() else {
            return Ok(None);
        };
        if first == '"' || first == '\'' {
            return self.read_quoted(first).map(Some);
        }

        let length = if self.symbols.contains(&first) {
            1
        } else {
            self.word_length()
        };

        let (word, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(Some(JaasToken {
            text: word.to_owned(),
            is_quoted: false,
        }))
    }

    fn skip_space_and_comments(&mut self) -> Result<(), ConfigError> {
        loop {
            self.rest = self.rest.trim_start();

            if let Some(comment) = self.rest.strip_prefix("//") {
                self.rest = comment.trim_start_matches(|c| c != '\n' && c != '\r');
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let (_, rest) = comment
                    .split_once("*/")
                    .ok_or("a comment has no closing */")?;
                self.rest = rest;
            } else {
                return Ok(());
            }
        }
    }

    /// Returns the length in bytes of the word at the start of the remaining text.
    fn word_length(&self) -> usize {
        let ends_word = |&(position, c): &(usize, char)| {
            let (word, rest) = self.rest.split_at(position);
            // The slashes of a URL do not start a comment.
            let starts_comment =
                rest.starts_with("/*") || (rest.starts_with("//") && !word.ends_with([':', '/']));
            c.is_whitespace() || self.symbols.contains(&c) || starts_comment
        };

        let end = self.rest.char_indices().find(ends_word);
        end.map_or(self.rest.len(), |(position, _)| position)
    }

    /// Reads a quoted value. The remaining text must start with the opening `quote`.
    fn read_quoted(&mut self, quote: char) -> Result<JaasToken, ConfigError> {
        let mut text = String::new();
        let mut chars = self.rest[1..].chars();

        while let Some(c) = chars.next() {
            if c == quote {
                self.rest = chars.as_str();
                return Ok(JaasToken {
                    text,
                    is_quoted: true,
                });
            }

            if c == '\\' {
                text.extend(chars.next().map(unescape));
            } else {
                text.push(c);
            }
        }

        Err("a value has no closing quote".into())
    }
}

/// Returns `text` as a quoted value that [`JaasTokenizer`] reads back unchanged.
fn quote(text: &str) -> String {
    let escaped = text
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
        .replace('\r', "\\r");
    format!("\"{escaped}\"")
}

/// Returns the character that a backslash followed by `escaped` stands for, as in Java's `StreamTokenizer`.
fn unescape(escaped: char) -> char {
    match escaped {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::{LoginModule, parse_jaas_file, parse_login_module};

    const PLAIN_JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required\n  username=\"admin\" \
                         password=\"a;b=\\\"c\\\\\"\n user_admin='x y' user_alice=bare ;\n";

    #[test]
    fn jaas_config_example_from_kafka_documentation_is_parsed() {
        let module = parse_login_module(PLAIN_JAAS_CONFIG).expect("the JAAS config should parse");
        assert_eq!(module.simple_class_name(), "PlainLoginModule");
        assert_eq!(module.option("password"), Some("a;b=\"c\\"));
        assert_eq!(
            module.users().collect::<Vec<_>>(),
            [("admin", "x y"), ("alice", "bare")]
        );
        assert_eq!(
            parse_login_module("C required;")
                .expect("the JAAS config should parse")
                .options
                .len(),
            0
        );
    }

    #[test]
    fn syntax_errors_do_not_reveal_passwords() {
        for (text, reason) in [
            ("", "no login module"),
            ("s3cret", "`required`"),
            ("C required password='a's3cret;", "option 2 has no value"),
            ("C required", "semicolon"),
            ("C required password=\"s3cret", "closing quote"),
            ("C required password \"s3cret\";", "option 1 has no value"),
            ("C required password=;", "option 1 has no value"),
            ("C required; D required;", "more than one"),
        ] {
            let error = parse_login_module(text).expect_err("the JAAS config should be rejected");
            assert!(
                error.contains(reason) && !error.contains("s3cret"),
                "{text}: {error}"
            );
        }
        assert!(!format!("{:?}", parse_login_module(PLAIN_JAAS_CONFIG)).contains("bare"));
    }

    #[test]
    fn comments_are_ignored_outside_quotes() {
        let text =
            "/* old */ C required// why\n a=\"x//y/*z*/\" /* b=1 */ c=true/**/ d=file:///k; // end";

        assert_eq!(
            parse_login_module(text).unwrap().to_config_value(),
            r#"C required a="x//y/*z*/" c="true" d="file:///k";"#
        );
    }

    #[test]
    fn config_value_round_trips() {
        for text in [PLAIN_JAAS_CONFIG, r#"C required "user_a b"="\r\n";"#] {
            let module = parse_login_module(text).unwrap();
            assert_eq!(
                parse_login_module(&module.to_config_value()).unwrap(),
                module
            );
        }
    }

    /// Regression test: the image accepted the password in a section that was commented out.
    #[test]
    fn file_has_only_the_sections_outside_comments() {
        let file = b"/* f\xfcr\r\nKafkaServer { P required user_a=\"old\"; };\r\n*/\r\n\
                     KafkaServer{P required user_a=\"n}w\" // billing\r\n; S optional;};\r\nClient {};";

        let sections = parse_jaas_file(file).unwrap();
        let modules: Vec<String> = sections["KafkaServer"]
            .iter()
            .map(LoginModule::to_config_value)
            .collect();
        assert_eq!(modules, [r#"P required user_a="n}w";"#, "S required;"]);
        assert_eq!(sections["Client"], []);
    }

    #[test]
    fn file_errors_name_the_line_and_no_password() {
        for (file, reason) in [
            (
                &b"A {\nP required a=\"s3cret\"\n};"[..],
                "line 3: missing semicolon",
            ),
            (b"A {};\nA {};", "line 2: the section A appears twice"),
            (b"A { P required;", "no closing brace"),
            (b"A {}; /* s3cret", "no closing */"),
            (b"s3cret", "expected a section"),
            (
                b"A {\nP required a=\"s3cret\xfc\"; };",
                "line 2 is not valid text",
            ),
        ] {
            let error = parse_jaas_file(file).unwrap_err();
            assert!(
                error.contains(reason) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
