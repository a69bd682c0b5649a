//! The words after a command: first the positional arguments, then options of the form `NAME=VALUE` and records.

use crate::failure::Failure;
use client::GroupProtocol;
use std::str::FromStr;

#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a>(pub(crate) &'a [&'a str]);

impl<'a> Arguments<'a> {
    pub(crate) fn word(self, index: usize) -> Result<&'a str, Failure> {
        let missing = || Failure::Invalid(format!("argument {} is missing", index + 1));

        self.0.get(index).copied().ok_or_else(missing)
    }

    pub(crate) fn number<T: FromStr>(self, index: usize) -> Result<T, Failure> {
        parse_number(self.word(index)?)
    }

    /// Returns the words that are records. Only those have a semicolon.
    pub(crate) fn records(self) -> impl Iterator<Item = &'a str> {
        self.0.iter().copied().filter(|word| word.contains(';'))
    }

    pub(crate) fn options(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let words = self.0.iter().filter(|word| !word.contains(';'));

        words.filter_map(|word| word.split_once('='))
    }

    pub(crate) fn option(self, name: &str) -> Option<&'a str> {
        let (_, value) = self.options().find(|(found, _)| *found == name)?;

        Some(value)
    }

    pub(crate) fn number_option<T: FromStr>(self, name: &str) -> Result<Option<T>, Failure> {
        self.option(name).map(parse_number).transpose()
    }

    /// Returns the protocol that the options `protocol` and `assignor` select.
    pub(crate) fn group_protocol(self) -> Result<GroupProtocol, Failure> {
        match (self.option("protocol"), self.option("assignor")) {
            (None, None) => Ok(GroupProtocol::Auto),
            (Some("consumer"), None) => Ok(GroupProtocol::Consumer),
            (None, Some("cooperative")) => Ok(GroupProtocol::ClassicCooperative),
            (None, Some("range")) => Ok(GroupProtocol::ClassicEager),
            other => Err(Failure::unknown("protocol", &format!("{other:?}"))),
        }
    }
}

pub(crate) fn parse_number<T: FromStr>(word: &str) -> Result<T, Failure> {
    word.parse()
        .map_err(|_| Failure::Invalid(format!("`{word}` is not a number")))
}

/// Parses numbers that are separated by commas.
pub(crate) fn parse_numbers<T: FromStr>(word: &str) -> Result<Vec<T>, Failure> {
    word.split(',').map(parse_number).collect()
}
