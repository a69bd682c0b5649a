//! The extended query protocol: prepared statements, parameters and portals.

use crate::messages::{Reader, Writer};
use crate::{
    Broken, Connection, FrontendRequest, KEPT_MAX, KEPT_TEXT_BYTES_MAX, Kind, MESSAGE_BYTES_MAX, Portal, Statement,
    datum,
};
use std::collections::VecDeque;

/// Maximum number of parameters that a message can describe.
const PARAMETERS_MAX: usize = i16::MAX as usize;

impl Connection {
    pub(super) fn bind(&mut self, body: &mut Reader<'_>) -> Result<(), Broken> {
        let (portal, statement) = (body.text()?.to_owned(), body.text()?);
        let formats = body.list(Reader::int16)?;
        let values = body.list(|body| match body.int32()? {
            -1 => Ok(None),
            length => body.bytes(usize::try_from(length).map_err(|_| Broken("invalid parameter length"))?).map(Some),
        })?;
        let results = body.list(Reader::int16)?;
        let Some(Statement { text, parameters }) = self.statements.get(statement) else {
            self.refuse("26000", "there is no prepared statement with this name", None);
            return Ok(());
        };
        let (mut literals, mut bytes) = (Vec::new(), 0);
        for (at, value) in values.iter().enumerate() {
            let is_binary = formats.get(at).or(formats.first().filter(|_| formats.len() == 1)) == Some(&1);
            let kind = parameters.get(at).copied().unwrap_or(0);
            let Some(literal) = datum::literal(*value, kind, is_binary) else {
                self.refuse("22P03", "a parameter value is invalid for its type; send it as text", None);
                return Ok(());
            };
            bytes += literal.len();
            literals.push(literal);
            if bytes > MESSAGE_BYTES_MAX {
                break;
            }
        }
        let text = with_parameters(text, |number| literals.get(number).cloned());
        let Some(text) = text.filter(|_| bytes <= MESSAGE_BYTES_MAX) else {
            self.refuse("54000", "the statement with its parameters is larger than 1 MiB", None);
            return Ok(());
        };
        if self.portals.len() >= KEPT_MAX || self.kept_text_bytes() > KEPT_TEXT_BYTES_MAX {
            self.refuse("53400", "too many open portals (limit: 1,000 or 16 MiB); close some", None);
            return Ok(());
        }
        let rows = VecDeque::new();
        self.portals.insert(portal, Portal { text, formats: results, rows, bytes: 0, tag: None });
        Writer::message(&mut self.output, b'2', |_| {});
        Ok(())
    }

    pub(super) fn describe(&mut self, body: &mut Reader<'_>) -> Result<Option<FrontendRequest>, Broken> {
        let (kind, name) = (body.byte()?, body.text()?);
        if kind == b'P' {
            let Some(portal) = self.portals.get(name) else {
                match self.cursor_columns(name) {
                    Some(columns) => self.columns(&columns),
                    None => self.refuse("34000", "there is no portal with this name", None),
                }
                return Ok(None);
            };
            self.running = Some((name.to_owned(), 0));
            return Ok(Some(FrontendRequest::Describe(portal.text.clone())));
        }
        let Some(Statement { text, parameters }) = self.statements.get(name) else {
            self.refuse("26000", "there is no prepared statement with this name", None);
            return Ok(None);
        };
        let count = parameters_in(text).max(parameters.len());
        if count > PARAMETERS_MAX {
            self.refuse("54023", &format!("a statement can have at most {PARAMETERS_MAX} parameters"), None);
            return Ok(None);
        }
        let kinds = (0..count).map(|at| Kind(parameters.get(at).copied().unwrap_or(0))).collect();
        let demand = FrontendRequest::Parameters(text.clone(), kinds);
        self.running = None;
        self.described = Some(name.to_owned());
        Ok(Some(demand))
    }

    /// Sends the parameter types, and returns the statement text whose columns must be described next. It uses
    /// placeholder values, since the columns do not depend on them.
    pub fn parameters(&mut self, kinds: &[Kind]) -> String {
        Writer::message(&mut self.output, b't', |to| {
            to.int16(kinds.len() as i16);
            kinds.iter().for_each(|kind| to.int32(kind.0 as i32));
        });
        let described = self.described.take().and_then(|name| self.statements.get_mut(&name));
        let Some(statement) = described else { return String::new() };
        statement.parameters = kinds.iter().map(|kind| kind.0).collect();
        let filled = with_parameters(&statement.text, |at| kinds.get(at).map(|kind| datum::example(kind.0)));
        filled.unwrap_or_else(|| statement.text.clone())
    }

    pub(super) fn execute(&mut self, body: &mut Reader<'_>) -> Result<Option<FrontendRequest>, Broken> {
        let (name, most) = (body.text()?.to_owned(), usize::try_from(body.int32()?).unwrap_or(0));
        let Some(portal) = self.portals.get(&name) else {
            self.refuse("34000", "there is no portal with this name", None);
            return Ok(None);
        };
        let most = if most == 0 { usize::MAX } else { most };
        if portal.tag.is_some() {
            self.hand_out(&name, most);
            return Ok(None);
        }
        let text = portal.text.clone();
        if let Err(refusal) = self.check_kept_rows() {
            self.refuse(refusal.code, &refusal.message, None);
            return Ok(None);
        }
        self.running = Some((name, most));
        Ok(Some(FrontendRequest::Run(text)))
    }

    /// Sends a portal's next rows, followed by CommandComplete or PortalSuspended.
    pub(super) fn hand_out(&mut self, name: &str, most: usize) {
        let Some(portal) = self.portals.get_mut(name) else { return };
        // A client that receives exactly as many rows as it requested executes the portal again.
        let is_full = portal.rows.len() >= most;
        for row in portal.rows.drain(..most.min(portal.rows.len())) {
            portal.bytes -= row.len();
            self.output.extend_from_slice(&row);
        }
        match &portal.tag {
            Some(tag) if !is_full => Writer::message(&mut self.output, b'C', |to| to.text(tag)),
            _ => Writer::message(&mut self.output, b's', |_| {}),
        }
    }
}

/// Replaces each `$1` outside of quotes with its literal. Returns `None` if the result is too large.
pub(super) fn with_parameters(text: &str, literal: impl Fn(usize) -> Option<String>) -> Option<String> {
    let (mut made, mut rest, mut quote) = (String::new(), text, None);
    while let Some(letter) = rest.chars().next() {
        rest = &rest[letter.len_utf8()..];
        match quote {
            Some(open) if open == letter => quote = None,
            None if letter == '\'' || letter == '"' => quote = Some(letter),
            None if letter == '$' => {
                let digits = rest.len() - rest.trim_start_matches(|digit: char| digit.is_ascii_digit()).len();
                let number = rest[..digits].parse::<usize>().ok().and_then(|number| number.checked_sub(1));
                if let Some(literal) = number.and_then(&literal) {
                    made.push_str(&literal);
                    if made.len() > MESSAGE_BYTES_MAX {
                        return None;
                    }
                    rest = &rest[digits..];
                    continue;
                }
            }
            _ => {}
        }
        made.push(letter);
    }
    Some(made)
}

/// Returns the highest parameter number in the text.
fn parameters_in(text: &str) -> usize {
    let most = std::cell::Cell::new(0);
    with_parameters(text, |number| {
        most.set(most.get().max(number + 1));
        None
    });
    most.get()
}
