//! The judge's tests. [`properties`] holds it against the [`model`] with random captures.
//! The other files have single rules of docs/formats/proof.md.

mod boundaries;
mod cases;
mod model;
mod properties;
mod reports;
