//! Follows the brackets of a stream of JSON values, to tell when it is worth parsing. It validates nothing.

#[derive(Clone, Copy, Default)]
enum Position {
    #[default]
    OutsideString,
    InString,
    AfterBackslash,
}

/// Where the bytes so far have ended.
#[derive(Default)]
pub(super) struct Nesting {
    depth: usize,
    position: Position,
}

impl Nesting {
    /// Reads the stream's next bytes. Returns whether any of them leaves it outside all objects, arrays and strings.
    pub(super) fn reaches_top_level(&mut self, bytes: &[u8]) -> bool {
        let mut has_reached = false;

        for byte in bytes {
            match (self.position, byte) {
                (Position::AfterBackslash, _) | (Position::OutsideString, b'"') => {
                    self.position = Position::InString
                }
                (Position::InString, b'\\') => self.position = Position::AfterBackslash,
                (Position::InString, b'"') => self.position = Position::OutsideString,
                (Position::OutsideString, b'{' | b'[') => self.depth += 1,
                (Position::OutsideString, b'}' | b']') => self.depth = self.depth.saturating_sub(1),
                (Position::InString | Position::OutsideString, _) => {}
            }

            has_reached |= self.depth == 0 && matches!(self.position, Position::OutsideString);
        }

        has_reached
    }
}

#[cfg(test)]
mod tests {
    use super::Nesting;

    #[test]
    fn only_the_last_byte_of_each_object_reaches_the_top_level() {
        let object = br#"{"a}": [{"b": "\"}\\"}, {}], "c": "]"}"#;
        let mut nesting = Nesting::default();

        for _ in 0..2 {
            let first = object
                .iter()
                .position(|byte| nesting.reaches_top_level(&[*byte]));
            assert_eq!(first, Some(object.len() - 1));
        }
    }
}
