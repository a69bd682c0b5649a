//! The node's integration tests, which share one executable to save build time. The tests that count allocations need
//! their own allocator, and the conformance harness runs the differential tests, so those have separate executables.

// The word count example imports the `streams` crate under its published name, `thalweg_streams`.
extern crate streams as thalweg_streams;

mod cluster;
mod recovery;
