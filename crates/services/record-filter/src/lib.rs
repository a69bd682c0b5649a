//! The record filter language of the console and of `thalweg consume`, and lookups in JSON text.
//!
//! This crate does no I/O. It handles numbers as text, so they keep every digit.

pub mod filter;
pub mod json;
