//! Reads a file of SQL statements, which means the same whichever editor has saved it.

use std::io::{self, Read};

/// Returns the text of a script, with line feeds as its line endings, also inside a string that spans lines.
pub(super) fn read(mut input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;

    let text = text_file::decode_commented(&bytes, without_comments)?;
    Ok(text.replace("\r\n", "\n"))
}

fn without_comments(text: &str) -> String {
    let tokens = sql_planner::scan_tokens(text);
    tokens.map(|token| token.text).collect()
}

#[cfg(test)]
mod tests {
    use super::read;

    #[test]
    fn script_is_the_same_with_a_byte_order_mark_utf_16_or_crlf() {
        let clean = "-- prices\nSELECT 'caf\u{e9}\n';\n";
        let windows = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
        let utf_16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();

        for saved in [clean.as_bytes(), windows.as_bytes(), &utf_16] {
            assert_eq!(read(saved).unwrap(), clean);
        }
    }

    #[test]
    fn undecodable_bytes_matter_only_outside_comments() {
        assert!(read(&b"-- caf\xe9\nSELECT 1; /* \xe9 */"[..]).is_ok());

        let error = read(&b"-- caf\xe9\n\nSELECT 'caf\xe9';"[..]).unwrap_err();
        assert!(error.to_string().contains("line 3"), "{error}");
    }
}
