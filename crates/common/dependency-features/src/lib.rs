//! A crate without code, which exists for its `Cargo.toml`.
//!
//! Cargo enables the features that the selected packages need, so each selection of packages can compile a third-party
//! crate, and all of its dependents, again. This crate enables the features that the whole workspace needs. The
//! executables depend on it by default, and the libraries depend on it in their tests.
//!
//! Packages are built with `--no-default-features`, which leaves this crate out.
