//! The fields of a message as Python values.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, PoisonError};

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{IntoPyDict, PyBytes, PyDict, PyList, PyMemoryView, PyString, PyTuple, PyType};
use sluice::internal::history::{Decoder, Fields, Value};

use crate::message::Message;
use crate::wrong;

/// A decoded message: its table, and its fields.
pub type Decoded<'py> = (Bound<'py, PyString>, Bound<'py, PyDict>);

/// The SBE schemas of a feed. IEX and ITCH 5.0 need none. For `definitions`, see `sluice.store`.
#[pyclass(frozen, module = "sluice")]
pub struct Schemas {
    /// The files.
    #[pyo3(get)]
    paths: Vec<PathBuf>,
    #[pyo3(get)]
    definitions: Vec<PathBuf>,
    pub all: sluice::internal::history::Schemas,
    /// A decoder is taken out while it works, because Python can run another thread meanwhile.
    #[expect(clippy::vec_box, reason = "each message would copy the decoder twice")]
    idle: Mutex<Vec<Box<(Decoder, Objects)>>>,
}

/// Recent decimals. A symbol's next message often has the same price.
const DECIMALS: usize = 1 << 14;

/// The Python objects that many messages of one decoder share. Making a name or a decimal takes longer than decoding a message.
#[derive(Default)]
pub struct Objects {
    /// By the address of the name, which stays in the decoder.
    names: BTreeMap<usize, Py<PyString>>,
    decimals: Vec<Option<(i128, u8, Py<PyAny>)>>,
}

#[pymethods]
impl Schemas {
    #[new]
    #[pyo3(signature = (*paths, definitions = Vec::new()))]
    fn new(py: Python<'_>, paths: Vec<PathBuf>, definitions: Vec<PathBuf>) -> PyResult<Schemas> {
        let mut all = sluice::internal::history::Schemas::default();
        paths.iter().try_for_each(|path| all.add_file(path)).map_err(wrong)?;
        py.detach(|| definitions.iter().try_for_each(|path| all.add_definitions(path))).map_err(wrong)?;
        let definitions = definitions.iter().map(std::path::absolute).collect::<Result<_, _>>()?;
        let absolute = |path: &PathBuf| {
            let (owner, file) = sluice::internal::history::Schemas::owner_and_file(path);
            let mut whole = std::ffi::OsString::from(owner.map_or(String::new(), |owner| format!("{owner}=")));
            whole.push(std::path::absolute(file)?);
            PyResult::Ok(PathBuf::from(whole))
        };
        let paths = paths.iter().map(absolute).collect::<Result<_, _>>()?;
        for warning in all.warnings() {
            py.import("warnings")?.call_method1("warn", (warning,))?;
        }
        Ok(Schemas { paths, definitions, all, idle: Mutex::default() })
    }

    fn __getnewargs_ex__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyDict>)> {
        Ok((PyTuple::new(py, &self.paths)?, [("definitions", &self.definitions)].into_py_dict(py)?))
    }

    /// The table and the fields of each message in a record. A packet of CME has several.
    ///
    /// `message` is a `Message`, or its bytes, such as `batch.body(i)`. Bytes need the key of their `stream`, which names the protocol.
    #[pyo3(name = "decode", signature = (message, stream = None))]
    fn decode_any<'py>(
        &self,
        message: &Bound<'py, PyAny>,
        stream: Option<Py<PyString>>,
    ) -> PyResult<Vec<Decoded<'py>>> {
        let py = message.py();
        match (message.extract::<PyRef<'_, Message>>().ok(), stream) {
            (Some(message), None) => self.decode(py, &message),
            (None, stream @ Some(_)) => {
                let body = PyMemoryView::from(message)?.call_method0("tobytes")?.extract()?;
                self.decode(py, &Message { stream, body, ..Message::event(py, "message", 0) })
            }
            _ => Err(PyTypeError::new_err("give a Message alone, or bytes with stream = feed.streams[stream_index]")),
        }
    }
}

impl Schemas {
    pub fn decode<'py>(&self, py: Python<'py>, message: &Message) -> PyResult<Vec<Decoded<'py>>> {
        let mut all = Vec::new();
        self.each(py, message, |table, fields, objects| {
            all.push(objects.dict(py, fields).map(|dict| (objects.name(py, table).clone(), dict)))
        })?;
        all.into_iter().collect()
    }

    pub fn built_in() -> &'static Schemas {
        static NONE: LazyLock<Schemas> = LazyLock::new(|| Schemas {
            paths: Vec::new(),
            definitions: Vec::new(),
            all: Default::default(),
            idle: Mutex::default(),
        });
        &NONE
    }

    pub fn each(
        &self,
        py: Python<'_>,
        message: &Message,
        mut each: impl FnMut(&str, Fields<'_>, &mut Objects),
    ) -> PyResult<()> {
        if message.kind == "message" {
            let stream = message.stream.as_ref().map(|stream| stream.to_str(py)).transpose()?.unwrap_or_default();
            let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            let known = idle().pop();
            let mut own = known.unwrap_or_else(|| Box::new((Decoder::new(self.all.clone()), Objects::default())));
            let (decoder, objects) = &mut *own;
            decoder.decode(stream, message.body.as_bytes(py), |table, fields| each(table, fields, objects));
            idle().push(own);
        }
        Ok(())
    }
}

impl Objects {
    pub fn name<'py>(&mut self, py: Python<'py>, name: &str) -> &Bound<'py, PyString> {
        self.names.entry(name.as_ptr().addr()).or_insert_with(|| PyString::intern(py, name).unbind()).bind(py)
    }

    pub fn dict<'py>(&mut self, py: Python<'py>, fields: Fields<'_>) -> PyResult<Bound<'py, PyDict>> {
        let dict = PyDict::new(py);
        for (name, field) in fields {
            let value = self.value(py, field)?;
            dict.set_item(self.name(py, name), value)?;
        }
        Ok(dict)
    }

    pub fn value<'py>(&mut self, py: Python<'py>, value: Value<'_>) -> PyResult<Bound<'py, PyAny>> {
        match value {
            Value::Integer(number) | Value::Time(number) => number.into_bound_py_any(py),
            Value::Float(number) => number.into_bound_py_any(py),
            Value::Decimal(digits, 0) => match i64::try_from(digits) {
                Ok(number) => number.into_bound_py_any(py),
                Err(_) => digits.into_bound_py_any(py),
            },
            Value::Decimal(digits, scale) => self.decimal(py, digits, scale),
            Value::Text(text) => text.into_bound_py_any(py),
            Value::Bytes(bytes) => Ok(PyBytes::new(py, bytes).into_any()),
            Value::Struct(fields) => Ok(self.dict(py, fields)?.into_any()),
            Value::List(entries) => {
                let entries = entries.map(|entry| self.dict(py, entry)).collect::<PyResult<Vec<_>>>()?;
                Ok(PyList::new(py, entries)?.into_any())
            }
            _ => Ok(py.None().into_bound(py)),
        }
    }

    fn decimal<'py>(&mut self, py: Python<'py>, digits: i128, scale: u8) -> PyResult<Bound<'py, PyAny>> {
        static DECIMAL: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        self.decimals.resize_with(DECIMALS, || None);
        let slot = (digits as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - DECIMALS.ilog2());
        match &mut self.decimals[slot as usize] {
            Some((known, of, decimal)) if (*known, *of) == (digits, scale) => Ok(decimal.bind(py).clone()),
            slot => {
                let decimal = DECIMAL.import(py, "decimal", "Decimal")?.call1((format!("{digits}e-{scale}"),))?;
                *slot = Some((digits, scale, decimal.clone().unbind()));
                Ok(decimal)
            }
        }
    }
}
