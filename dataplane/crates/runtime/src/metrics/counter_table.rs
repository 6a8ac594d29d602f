//! One table for each set of numbers: their metrics, the page that lists these, and their keys in `/status` come from it.

use serde_json::Value;

use super::table::{Kind, Metric, Sample};

/// One number of `S`, and how it is shown.
pub struct Field<S: 'static> {
    /// Key in `/status`; empty: none.
    key: &'static str,
    kind: Kind,
    /// `/status` shows true or false.
    flag: bool,
    metric: Option<Metric>,
    /// Value of the metric's last label, where several fields share one metric.
    reason: Option<&'static str>,
    read: fn(&S) -> u64,
}

impl<S> Field<S> {
    /// A number that only grows.
    pub const fn counter(key: &'static str, read: fn(&S) -> u64) -> Field<S> {
        Field { key, kind: Kind::Counter, flag: false, metric: None, reason: None, read }
    }

    /// A number that goes up and down.
    pub const fn gauge(key: &'static str, read: fn(&S) -> u64) -> Field<S> {
        Field { kind: Kind::Gauge, ..Field::counter(key, read) }
    }

    /// 0 or 1.
    pub const fn flag(key: &'static str, read: fn(&S) -> u64) -> Field<S> {
        Field { flag: true, ..Field::gauge(key, read) }
    }

    /// A number that goes up and down, and has no key of its own.
    pub const fn hidden(_key: &'static str, read: fn(&S) -> u64) -> Field<S> {
        Field::gauge("", read)
    }

    /// Shows it as a metric too.
    pub const fn metric(self, name: &'static str, labels: &'static [&'static str], help: &'static str) -> Field<S> {
        Field { metric: Some(Metric { name, kind: self.kind, labels, help, identities: &[] }), ..self }
    }

    /// The value of the metric's last label.
    pub const fn reason(self, reason: &'static str) -> Field<S> {
        Field { reason: Some(reason), ..self }
    }

    /// The metric is a term of these identities.
    pub const fn in_identities(self, identities: &'static [&'static str]) -> Field<S> {
        match self.metric {
            Some(metric) => Field { metric: Some(metric.in_identities(identities)), ..self },
            None => self,
        }
    }
}

/// The metrics of a table. Fields that share one stand side by side.
pub fn metrics<S>(fields: &[Field<S>]) -> Vec<Metric> {
    let mut metrics: Vec<Metric> = fields.iter().filter_map(|field| field.metric).collect();
    metrics.dedup_by_key(|metric| metric.name);
    metrics
}

/// Adds a table's samples; `labels` are the values of the labels that all its metrics have.
pub fn samples<S>(fields: &[Field<S>], source: &S, labels: &[&str], out: &mut Vec<Sample>) {
    for field in fields {
        let Some(metric) = field.metric else { continue };
        let value = match (field.read)(source) {
            // Durations are counted in ns, and u64::MAX means that there is none yet.
            u64::MAX if metric.unit() == "seconds" => continue,
            ns if metric.unit() == "seconds" => ns as f64 / 1e9,
            value => value as f64,
        };
        let labels: Vec<&str> = labels.iter().copied().chain(field.reason).collect();
        out.push(metric.sample(&labels, value));
    }
}

/// Adds a table's keys to a part of `/status`.
pub fn add_json<S>(fields: &[Field<S>], source: &S, status: &mut Value) {
    for field in fields.iter().filter(|field| !field.key.is_empty()) {
        let value = (field.read)(source);
        status[field.key] = if field.flag { (value == 1).into() } else { value.into() };
    }
}

/// A table's keys as an object.
pub fn to_json<S>(fields: &[Field<S>], source: &S) -> Value {
    let mut object = Value::Object(serde_json::Map::new());
    add_json(fields, source, &mut object);
    object
}

/// Declares a set of counters as an enum, and its table as `FIELDS`.
///
/// A row is `kind key as Variant("help", "metric" reason "value" in [identities]);`. The kinds are the functions of [`Field`]. A row
/// without a metric is in `/status` only. The labels of all metrics stand after the enum's name. A last row `+ Variant(Reason, "help");`
/// adds one counter for each value of `Reason`; the job shows these itself.
///
/// `of State` adds `write`, which copies the fields of that structure. `of struct State` declares the structure too.
#[macro_export]
macro_rules! counters {
    ($(#[$doc:meta])* pub enum $name:ident $labels:tt {
        $($kind:ident $key:ident as $variant:ident(
            $help:literal $(, $metric:literal $(reason $reason:literal)? $(in $identities:expr)?)?
        );)*
        $(+ $each:ident($each_of:ty, $each_help:literal);)?
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name {
            $(#[doc = $help] $variant,)*
            $(#[doc = $each_help] $each($each_of),)?
        }

        const _: () = {
            use $crate::metrics::counter::{CounterIndex, CounterReader};
            use $crate::metrics::counter_table::Field;

            /// The numbers of the cells.
            enum Cell {
                $($variant,)*
                End,
            }

            impl CounterIndex for $name {
                const COUNT: usize = Cell::End as usize $(+ <$each_of as CounterIndex>::COUNT)?;

                #[inline]
                fn index(self) -> usize {
                    match self {
                        $($name::$variant => Cell::$variant as usize,)*
                        $($name::$each(each) => Cell::End as usize + CounterIndex::index(each),)?
                    }
                }
            }

            impl $name {
                /// How each counter is shown.
                pub const FIELDS: &'static [Field<CounterReader<$name>>] = &[$(
                    Field::$kind(stringify!($key), |counters: &CounterReader<$name>| counters.get($name::$variant))
                        $(.metric($metric, $crate::metrics::counter_table::counters!(@labels $labels $($reason)?), $help)
                            $(.reason($reason))? $(.in_identities(&$identities))?)?,
                )*];
            }
        };
    };
    ($(#[$doc:meta])* pub enum $name:ident $labels:tt of struct $state:ident $rows:tt) => {
        $crate::metrics::counter_table::counters!(@state [$(#[$doc])*] $state $rows);
        $crate::metrics::counter_table::counters!($(#[$doc])* pub enum $name $labels $rows);
        $crate::metrics::counter_table::counters!(@write $name $state $rows);
    };
    ($(#[$doc:meta])* pub enum $name:ident $labels:tt of $state:ident $rows:tt) => {
        $crate::metrics::counter_table::counters!($(#[$doc])* pub enum $name $labels $rows);
        $crate::metrics::counter_table::counters!(@write $name $state $rows);
    };
    (@labels [$($label:literal),*]) => { &[$($label),*] };
    (@labels [$($label:literal),*] $reason:literal) => { &[$($label,)* "reason"] };
    (@state [$($doc:tt)*] $state:ident { $($kind:ident $field:ident as $variant:ident($help:literal $($shown:tt)*);)* }) => {
        $($doc)*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $state {
            $(#[doc = $help] pub $field: u64,)*
        }
    };
    (@write $name:ident $state:ident { $($kind:ident $field:ident as $variant:ident $shown:tt;)* }) => {
        impl $name {
            /// Shows the state's numbers.
            pub fn write(counters: &mut $crate::metrics::counter::CounterWriter<$name>, state: &$state) {
                $(counters.set($name::$variant, state.$field as u64);)*
            }
        }
    };
}
pub use counters;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::counter::{CounterIndex, counters};

    impl CounterIndex for bool {
        const COUNT: usize = 2;
        fn index(self) -> usize {
            usize::from(self)
        }
    }

    counters! {
        /// A door.
        pub enum DoorCounter ["house"] of struct DoorState {
            counter visits as Visits("Visits", "sluice_door_visits" in ["in = out"]);
            counter refused_late as RefusedLate("Visitors refused", "sluice_door_refused_visitors" reason "late");
            counter refused_wet as RefusedWet("Visitors refused", "sluice_door_refused_visitors" reason "wet");
            flag open as Open("Whether it is open", "sluice_door_open");
            gauge paint as Paint("Coats of paint");
            hidden visit_ns as VisitNs("Time of the last visit", "sluice_door_visit_seconds");
        }
    }

    counters! {
        /// Steps, by foot.
        pub enum StepCounter [] {
            counter all as All("Steps");
            + Foot(bool, "Steps of one foot");
        }
    }

    #[test]
    fn one_table_makes_metrics_samples_and_keys() {
        let (mut writer, reader) = counters();
        let state =
            DoorState { visits: 7, refused_wet: 2, open: 1, paint: 3, visit_ns: u64::MAX, ..DoorState::default() };
        DoorCounter::write(&mut writer, &state);
        let names: Vec<&str> = metrics(DoorCounter::FIELDS).iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), 4, "the refused visitors are one metric: {names:?}");
        let shown = || {
            let mut out = Vec::new();
            samples(DoorCounter::FIELDS, &reader, &["old"], &mut out);
            out.into_iter().map(|sample| (sample.labels.len(), sample.value)).collect::<Vec<_>>()
        };
        assert_eq!(shown(), [(1, 7.0), (2, 0.0), (2, 2.0), (1, 1.0)], "the last visit is not known yet");
        writer.set(DoorCounter::VisitNs, 1_500_000_000);
        assert_eq!(shown().last(), Some(&(1, 1.5)), "in seconds");
        let keys = serde_json::json!({"visits": 7, "refused_late": 0, "refused_wet": 2, "open": true, "paint": 3});
        assert_eq!(to_json(DoorCounter::FIELDS, &reader), keys);
    }

    #[test]
    fn each_reason_has_a_cell_of_its_own() {
        let cells = [StepCounter::All, StepCounter::Foot(false), StepCounter::Foot(true)];
        assert_eq!(cells.map(CounterIndex::index), [0, 1, 2]);
        assert_eq!(StepCounter::COUNT, 3);
        assert!(metrics(StepCounter::FIELDS).is_empty(), "it has keys only");
    }
}
