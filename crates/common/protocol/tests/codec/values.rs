//! Converts a decoded message's `Debug` output to the text format in which the test vector generator prints Kafka's
//! objects, so that the two can be compared.
//!
//! The format is `{field=value,..}`. Field names are lowercase and have no underscores, absent values are `null`, and
//! unknown tagged fields are written as `tagN=[bytes]`.

/// Converts a message's `Debug` output to the text format that the test vector generator uses for field values.
pub(super) fn canonicalize(debug: &str) -> String {
    let mut parser = Parser {
        rest: debug,
        out: String::new(),
    };
    parser.parse_value();
    assert_eq!(parser.rest, "", "unexpected text after the value: {debug}");
    parser.out
}

/// Computes the 64-bit FNV-1a hash of `text`, in the same way as the test vector generator.
pub(super) fn fnv1a(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

struct Parser<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, token: &str) -> bool {
        match self.rest.strip_prefix(token) {
            Some(rest) => self.rest = rest,
            None => return false,
        }
        true
    }

    fn expect(&mut self, token: &str) {
        assert!(
            self.eat(token),
            "expected `{token}` before `{:.60}`",
            self.rest
        );
    }

    /// Consumes the input up to the first character for which `ends` returns `true`.
    fn take_until(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        let (head, rest) = self
            .rest
            .split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        self.rest = rest;
        head
    }

    fn parse_value(&mut self) {
        match self.rest.chars().next() {
            Some('[') => self.parse_list(),
            Some('"') => {
                self.expect("\"");
                let text = self.take_until(|c| c == '"');
                assert!(
                    !text.contains('\\'),
                    "vectors should not contain text that Debug escapes: {text}"
                );
                self.out.extend(["\"", text, "\""]);
                self.expect("\"");
            }
            Some(first) if first == '-' || first.is_ascii_digit() => {
                let number = self.take_until(|c| matches!(c, ',' | ' ' | ')' | ']' | '}'));
                self.out.push_str(number);
            }
            _ => self.parse_named_value(),
        }
    }

    fn parse_list(&mut self) {
        self.expect("[");
        self.out.push('[');
        while !self.eat("]") {
            self.parse_value();
            if self.eat(", ") {
                self.out.push(',');
            }
        }
        self.out.push(']');
    }

    /// Parses a struct, a tuple variant or a bare identifier.
    fn parse_named_value(&mut self) {
        let name = self.take_until(|c| !c.is_ascii_alphanumeric() && c != '_');
        if self.eat(" { ") {
            self.parse_fields();
        } else if self.eat("(") {
            match name {
                "Uuid" => {
                    let id = self.take_until(|c| c == ')');
                    self.out.push_str(id);
                }
                "Some" | "Bytes" => self.parse_value(),
                other => panic!("unexpected variant `{other}` in a vector"),
            }
            self.expect(")");
        } else {
            self.out.push_str(match name {
                "None" | "Null" => "null",
                "true" | "false" => name,
                _ => "{}", // a structure without fields
            });
        }
    }

    fn parse_fields(&mut self) {
        self.out.push('{');
        let mut comma = "";
        while !self.eat(" }") {
            let name = self
                .take_until(|c| c == ':')
                .replace('_', "")
                .to_lowercase();
            self.expect(": ");
            if name == "unknowntags" {
                self.unknown_tags(comma);
            } else {
                self.out.extend([comma, &name, "="]);
                self.parse_value();
            }
            comma = ",";
            self.eat(", ");
        }
        self.out.push('}');
    }

    fn unknown_tags(&mut self, mut comma: &'static str) {
        self.expect("UnknownTags(");
        if self.eat("Some([") {
            while !self.eat("])") {
                self.expect("(");
                let tag = self.take_until(|c| c == ',');
                self.out.extend([comma, "tag", tag, "="]);
                comma = ",";
                self.expect(", ");
                self.parse_value();
                self.expect(")");
                self.eat(", ");
            }
        } else {
            self.expect("None");
        }
        self.expect(")");
    }
}

#[test]
fn debug_text_converts_to_generator_format() {
    let debug = "A { group_id: Some(\"é\"), type_: None, list: [B { x: -1, ok: true }, B], id: Uuid(AAAAAAAAAAAAAAAAAAAAAA), \
                 records: Bytes([1, 2]), unknown_tags: UnknownTags(Some([(7, [1]), (9, [])])) }";
    let expected = "{groupid=\"é\",type=null,list=[{x=-1,ok=true},{}],id=AAAAAAAAAAAAAAAAAAAAAA,records=[1,2],tag7=[1],tag9=[]}";
    assert_eq!(canonicalize(debug), expected);
}
