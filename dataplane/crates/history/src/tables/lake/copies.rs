//! The SQL that finds the copies of a message, and the messages that no box has.
//!
//! Each box, and each capture file, counts its own runs. So times show which runs have one *numbering*. Only those can have copies of
//! each other's messages, and fill each other's holes.

use super::sql::Engine;

/// The time by which all boxes put a message into the same date.
pub(super) const TIME: &str = "coalesce(_send_ns, _capture_ns)";
pub(super) const FIRST_NS: &str = "-9223372036854775807";
pub(super) const LAST_NS: &str = "9223372036854775807";

/// Whether a run continues the numbering of the earlier run that ends last. They overlap in time, or its numbers go on. Two clocks
/// differ a little, so a run can also repeat the last numbers within a second.
const CONTINUES: &str = "begin_ns <= seen_ns or lowest > seen_highest
      or begin_ns - 1000000000 <= seen_ns and lowest - seen_lowest >= seen_highest - lowest";

/// The numberings of each stream on each day, each with the time until the next one. `day` is a column of `ranges`.
pub(super) fn numberings(engine: Engine, ranges: &str, day: &str) -> String {
    let runs = format!(
        "select _stream as _of_stream, {day} as _of_day, min(_first_ns) as begin_ns, max(_last_ns) as end_ns,
    min(_first) as lowest, max(_last) as highest, min(case when _format is null then 0 else 1 end) as is_current
  from {ranges} r where _last >= _first group by _stream, {day}, box, _capture, _run"
    );
    // ClickHouse moves no filter past a window. So it would open the files of all dates.
    if engine == Engine::Clickhouse {
        let names = ["begin_ns", "end_ns", "lowest", "highest"];
        let run = names.map(|name| format!("assumeNotNull({name})")).join(", ");
        let fields = [("seen_lowest", "seen.2.3"), ("seen_highest", "seen.2.4"), ("seen_ns", "seen.2.2")];
        let fields = fields.into_iter().chain([("begin_ns", "run.1"), ("lowest", "run.3")]);
        let continues = fields.fold(CONTINUES.to_string(), |text, (name, field)| text.replace(name, field));
        return format!(
            "select _of_stream, _of_day, _numbering, _is_current, if(_numbering = 1, {FIRST_NS}, begins[_numbering]) as _from_ns,
  if(_numbering = length(begins), {LAST_NS}, begins[_numbering + 1]) as _until_ns
from (
  select _of_stream, _of_day, min(is_current) as _is_current, arraySort(groupArray(({run}))) as runs,
    arrayFold((seen, run) -> (if({continues},
      seen.1, arrayPushBack(seen.1, run.1)), if(run.2 >= seen.2.2, run, seen.2)), runs, ([runs[1].1], runs[1])).1 as begins
  from ({runs}) x
  group by _of_stream, _of_day
) y array join arrayEnumerate(begins) as _numbering"
        );
    }
    format!(
        "select _of_stream, _of_day, row_number() over v as _numbering, _is_current,
  case when row_number() over v = 1 then {FIRST_NS} else begin_ns end as _from_ns, coalesce(lead(begin_ns) over v, {LAST_NS}) as _until_ns
from (
  select *, max(end_ns) over w as seen_ns, max_by(lowest, end_ns) over w as seen_lowest, max_by(highest, end_ns) over w as seen_highest,
    min(is_current) over (partition by _of_stream, _of_day) as _is_current
  from ({runs}) x
  window w as (partition by _of_stream, _of_day order by begin_ns, end_ns rows between unbounded preceding and 1 preceding)
) y
where seen_ns is null or not ({CONTINUES})
window v as (partition by _of_stream, _of_day order by begin_ns)"
    )
}

/// Adds the numbering at the time `ns` to each row.
pub(super) fn numbered(rows: &str, numberings: &str, day: &str, ns: &str) -> String {
    format!(
        "{rows} r\n  left join {numberings} n on _of_stream = _stream and _of_day = {day} and {ns} >= _from_ns and {ns} < _until_ns"
    )
}

/// What two copies of a message share, beside their day. Files of release 0.2.0 lack `_content`, so their day keeps the old key.
pub(super) const KEY: &str = "_stream, _sequence, _part, case when _is_current = 1 then _numbering else 0 end,
    case when _is_current = 1 then _content else _hash end, case when _is_current = 1 then 0 else _send_ns end";

/// One of the [`numbered`] rows for each `key`: that of the first box.
pub(super) fn once(engine: Engine, columns: &str, numbered: &str, key: &str) -> String {
    match engine {
        Engine::Clickhouse => format!("select {columns}\nfrom {numbered}\norder by box, _capture_ns limit 1 by {key}"),
        _ => format!(
            "select {columns}\nfrom (\n  select *, row_number() over (partition by {key} order by box, _capture_ns) as _copy\n  from {numbered}\n) x\nwhere _copy = 1"
        ),
    }
}

/// The holes between the ranges. If a clock steps back, two runs of one box overlap in time. Their repeated numbers show two layers.
/// An empty range only limits a hole, so it has no part in the numberings.
///
/// A sender's clock can step over midnight and back. A run's range then also counts on each date whose numbers enclose it, unless
/// the run repeats numbers: two stores can give one name to the runs of two days.
pub(super) fn gaps(ranges: &str, numberings: &str, date: &str) -> String {
    let numbered = numbered(ranges, numberings, date, "_first_ns");
    format!(
        "with marked as (
  select *, case when lowest <= lag(highest) over w and begin_ns <> lag(begin_ns) over w then 1 else 0 end as is_again
  from (
    select _stream as run_stream, {date} as run_day, _numbering, box as run_box, _capture as run_capture, _run as run_id,
      min(_first) as lowest, max(_last) as highest, min(_first_ns) as begin_ns
    from {numbered}
    where _last >= _first
    group by _stream, {date}, _numbering, box, _capture, _run
  ) x
  window w as (partition by run_stream, run_day, _numbering, run_box, run_capture order by run_id)
), layers as (
  select *, sum(is_again) over (partition by run_stream, run_day, _numbering, run_box, run_capture order by run_id) as layer
  from marked
), stepped as (
  select _stream as step_stream, box as step_box, _capture as step_capture, _run as step_run
  from (
    select _stream, box, _capture, _run, case when {date} < lag({date}) over w then 1 else 0 end as is_back,
      case when _first <= lag(_last) over w then 1 else 0 end as is_repeat
    from {ranges} r
    where _last >= _first
    window w as (partition by _stream, box, _capture, _run order by _first)
  ) x
  group by _stream, box, _capture, _run
  having max(is_back) = 1 and max(is_repeat) = 0
), held as (
  select _stream, run_day, _numbering, layer, _first as range_first, _last as range_last, _first_ns, _last_ns,
    coalesce(_cause, 'unknown') as why
  from {ranges} r
  join layers l on run_stream = _stream and run_day = {date} and run_box = box and run_capture = _capture and run_id = _run
  union all
  select _stream, run_day, _numbering, layer, _first, _last, _first_ns, _last_ns, coalesce(_cause, 'unknown')
  from {ranges} r
  join (
    select run_stream, run_day, _numbering, run_box, run_capture, run_id, layer, lowest, highest
    from layers l
    join stepped s on step_stream = run_stream and step_box = run_box and step_capture = run_capture and step_run = run_id
  ) l on run_stream = _stream and run_box = box and run_capture = _capture and run_id = _run
  where run_day <> {date} and _first > lowest and _last < highest
), holes as (
  select _stream, range_first as next_number, _first_ns as next_ns, why, max(range_last) over w as seen, max(_last_ns) over w as seen_ns
  from held
  window w as (partition by _stream, run_day, _numbering, layer order by range_first, range_last, why
    rows between unbounded preceding and 1 preceding)
  union all
  select _stream, lowest, begin_ns, first_why, lag(highest) over v, lag(end_ns) over v
  from (
    select _stream, run_day, _numbering, layer, min(range_first) as lowest, max(range_last) as highest, min(_first_ns) as begin_ns,
      max(_last_ns) as end_ns, min_by(why, range_first) as first_why
    from held group by _stream, run_day, _numbering, layer
  ) x
  window v as (partition by _stream order by run_day, _numbering, layer)
)
select _stream, seen + 1 as _first, next_number - 1 as _last, next_number - seen - 1 as missing,
  max(seen_ns) as _after_ns, next_ns as _before_ns, why as cause
from holes where next_number > seen + 1
group by _stream, seen, next_number, next_ns, why"
    )
}
