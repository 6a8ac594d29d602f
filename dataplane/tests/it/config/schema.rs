//! The JSON Schema of the configuration, checked by a validator from another project.

use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::Value;

struct Judge {
    schemas: Schemas,
    index: SchemaIndex,
}

impl Judge {
    fn new() -> Judge {
        let schema: Value = crate::support::command::json(&crate::support::command::sluice(&["check", "--schema"]));
        let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
        compiler.add_resource("sluice.schema.json", schema).expect("a schema");
        let index = compiler.compile("sluice.schema.json", &mut schemas).expect("compiles");
        Judge { schemas, index }
    }

    /// What is wrong with a TOML; `None`: nothing.
    fn wrong(&self, text: &str) -> Option<String> {
        let table: toml::Table = text.parse().expect("TOML");
        let value = serde_json::to_value(table).expect("JSON");
        self.schemas.validate(&value, self.index).err().map(|error| format!("{error:#}"))
    }
}

#[test]
fn every_file_of_config_is_valid() {
    let judge = Judge::new();
    for (path, text) in crate::config::examples::files() {
        assert_eq!(judge.wrong(&text), None, "{}", path.display());
        assert!(text.starts_with("#:schema ../docs/reference/sluice.schema.json\n"), "{}", path.display());
    }
}

#[test]
fn the_schema_refuses_what_the_parser_refuses() {
    const GOOD: &str = include_str!("../../../../config/default.toml");
    let judge = Judge::new();
    for (from, to, told) in [
        ("cpu = 0", "cpu = 0\ncolour = 3", "colour"),
        ("[control]", "[controls]", "controls"),
        ("idle = \"park\"", "idle = \"sleep\"", "idle"),
        ("cpu = 0", "cpu = \"0\"", "cpu"),
        ("drain = \"10s\"", "drain = 10", "drain"),
        ("drain = \"10s\"", "drain = \"soon\"", "drain"),
        ("block = \"1MiB\"", "block = \"256 potatoes\"", "block"),
        ("protocol = \"iex-tp\"", "", "protocol"),
        ("huge_pages = false", "huge_pages = \"no\"", "huge_pages"),
        ("linger = \"auto\"", "linger = \"sometimes\"", "linger"),
        ("from = \"latest\"", "from = \"yesterday\"", "from"),
    ] {
        assert!(GOOD.contains(from), "{from}");
        let text = GOOD.replacen(from, to, 1);
        let wrong = judge.wrong(&text).unwrap_or_else(|| panic!("{to} is valid"));
        assert!(wrong.contains(told), "{to}: {wrong}");
        assert!(sluice::internal::config::parse(&text).is_err(), "{to}");
    }
    // Beyond a limit that `check` finds.
    assert!(judge.wrong(&GOOD.replacen("ring = 0 ", "ring = 262144 ", 1)).is_some());
    // What both take.
    for (from, to) in [
        ("block = \"1MiB\"", "block = 262144"),
        ("from = \"latest\"", "from = 17"),
        ("linger = \"auto\"", "linger = \"50us\""),
    ] {
        let text = GOOD.replacen(from, to, 1);
        assert_eq!(judge.wrong(&text), None, "{to}");
        assert!(sluice::internal::config::parse(&text).is_ok(), "{to}");
    }
}
