//! The judge's tests. [`properties`] holds it against the [`model`] with random captures, and [`cases`] has single rules.

mod cases;
mod model;
mod properties;
