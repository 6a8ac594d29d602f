//! The judge's tests. [`properties`] holds it against the [`model`] with random captures.
//! The other files test single rules. docs/formats/proof.md gives the verdicts. It does not give the texts of warnings, or all
//! details of a report, so for these the tests expect what release 0.4.0 answers.

mod boundaries;
mod cases;
mod days;
mod model;
mod properties;
mod reports;
