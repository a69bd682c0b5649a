//! Tests that every subscribed partition soon has exactly one owner, whichever protocols a group's members use.

mod deployments;
mod ownership;
mod streams;
