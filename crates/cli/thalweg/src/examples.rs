//! Examples in the help of each command. `our_examples_work` of the conformance tests runs every one of them.

/// The text after a command's help: a heading, and each example in a line of its own.
macro_rules! examples {
    ($($line:literal),+ $(,)?) => { concat!("Examples:", $("\n  ", $line),+) };
}
pub(crate) use examples;
