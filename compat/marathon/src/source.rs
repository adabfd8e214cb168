//! Removes fields from a JSON object as they are converted, and reports those that remain.

use std::cell::RefCell;

use serde_json::{Map, Value};

use crate::Note;

/// The notes of one app.
pub(crate) type Notes = RefCell<Vec<Note>>;

/// An object of a definition. Dropping it reports the fields that are left.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    /// The object's path, such as `container.docker`. It is empty for the app itself.
    path: String,
    fields: Map<String, Value>,
    notes: &'a Notes,
}

impl<'a> Source<'a> {
    pub fn new(fields: Map<String, Value>, notes: &'a Notes) -> Self {
        let path = String::new();
        Self {
            path,
            fields,
            notes,
        }
    }

    /// Adds a note on a field of this object, or on the object if `name` is empty.
    pub fn note(&self, name: &str, text: impl Into<String>) {
        self.notes.borrow_mut().push(Note {
            field: self.path_of(name),
            text: text.into(),
            drops_volume: false,
        });
    }

    pub fn names(&self) -> Vec<String> {
        self.fields.keys().cloned().collect()
    }

    pub fn take(&mut self, name: &str) -> Option<Value> {
        self.fields.remove(name).filter(|value| !value.is_null())
    }

    /// Takes a string. An empty one counts as absent.
    pub fn text(&mut self, name: &str) -> Option<String> {
        let text = self.typed(name, "a string", text_of);
        text.filter(|text| !text.is_empty())
    }

    pub fn number(&mut self, name: &str) -> Option<f64> {
        self.typed(name, "a number that is not negative", |value| {
            let number = text_of(value)?.parse::<f64>().ok();
            number.filter(|number| number.is_finite() && *number >= 0.0)
        })
    }

    pub fn integer<T: TryFrom<u64>>(&mut self, name: &str) -> Option<T> {
        self.typed(name, "a whole number in range", integer_of)
    }

    pub fn flag(&mut self, name: &str) -> Option<bool> {
        self.typed(name, "true or false", |value| text_of(value)?.parse().ok())
    }

    pub fn list(&mut self, name: &str) -> Vec<Value> {
        let list = self.typed(name, "a list", |value| value.as_array().cloned());
        list.unwrap_or_default()
    }

    pub fn texts(&mut self, name: &str) -> Vec<String> {
        let texts = |value: &Value| value.as_array()?.iter().map(text_of).collect();
        let texts = self.typed(name, "a list of strings", texts);
        texts.unwrap_or_default()
    }

    /// Takes an object. An absent one has no fields.
    pub fn object(&mut self, name: &str) -> Self {
        let value = self.take(name);
        self.child(name, value.unwrap_or_else(|| Map::new().into()))
    }

    pub fn objects(&mut self, name: &str) -> Vec<Self> {
        let items = self.list(name).into_iter().enumerate();
        let child = |(index, item)| self.child(&format!("{name}[{index}]"), item);
        items.map(child).collect()
    }

    pub fn has(&self, name: &str) -> bool {
        self.fields.get(name).is_some_and(|value| !value.is_null())
    }

    /// Returns whether a field has this text, without taking it.
    pub fn is(&self, name: &str, text: &str) -> bool {
        self.fields.get(name).is_some_and(|value| value == text)
    }

    /// Reports a field with this explanation, unless it is absent, empty or false.
    pub fn unsupported(&mut self, name: &str, explanation: &str) {
        if self.take(name).is_some_and(|value| !is_unset(&value)) {
            self.note(name, format!("not translated: {explanation}"));
        }
    }

    /// Drops a field if it has one of Marathon's default values.
    pub fn ignore_default(&mut self, name: &str, defaults: &[Value]) {
        let value = self.fields.get(name);
        let is_same = |default: &Value| match default.as_f64() {
            Some(number) => value.and_then(Value::as_f64) == Some(number),
            None => value == Some(default),
        };
        if defaults.iter().any(is_same) {
            self.fields.remove(name);
        }
    }

    /// Reports the whole object instead of its fields.
    pub fn reject(mut self, explanation: &str) {
        self.fields.clear();
        self.note("", format!("not translated: {explanation}"));
    }

    /// Rejects a volume. A job without it would lose what it writes there, so it is invalid.
    pub fn reject_volume(mut self, explanation: &str) {
        self.fields.clear();
        self.notes.borrow_mut().push(Note {
            field: self.path_of(""),
            text: format!("not translated: {explanation}"),
            drops_volume: true,
        });
    }

    /// Takes a list of volumes or mounts, and rejects any other value like a volume.
    pub fn volumes(&mut self, name: &str) -> Vec<Self> {
        if self.has(name) && !self.fields[name].is_array() {
            self.fields.remove(name);
            let empty = self.child(name, Map::new().into());
            empty.reject_volume("expected a list");
        }
        self.objects(name)
    }

    pub fn child(&self, name: &str, value: Value) -> Self {
        let fields = match value {
            Value::Object(fields) => fields,
            _ => {
                self.note(name, "not translated: expected an object");
                Map::new()
            }
        };
        let (path, notes) = (self.path_of(name), self.notes);
        Self {
            path,
            fields,
            notes,
        }
    }

    /// Returns an object with other fields, whose notes appear under this object's path.
    pub fn rewritten(&self, fields: Map<String, Value>) -> Self {
        self.child("", fields.into())
    }

    /// Moves the notes on a rewritten field of this object to the field's real path.
    pub fn move_notes(&self, name: &str, real_path: &str) {
        let path = self.path_of(name);
        for note in self.notes.borrow_mut().iter_mut() {
            let rest = note.field.strip_prefix(&path);
            if let Some(rest) = rest.filter(|it| it.is_empty() || it.starts_with(['.', '['])) {
                note.field = format!("{real_path}{rest}");
            }
        }
    }

    fn typed<T>(&mut self, name: &str, kind: &str, read: fn(&Value) -> Option<T>) -> Option<T> {
        let read = read(&self.take(name)?);
        if read.is_none() {
            self.note(name, format!("not translated: expected {kind}"));
        }
        read
    }

    pub fn path_of(&self, name: &str) -> String {
        match self.path.is_empty() || name.is_empty() {
            true => format!("{}{name}", self.path),
            false => format!("{}.{name}", self.path),
        }
    }
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        // The values may be credentials, so notes only name the fields.
        for name in self.names() {
            self.unsupported(&name, "the converter has no rule for this field");
        }
    }
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}

/// Converts a scalar to text. Templates often put quotes around numbers, and omit them around
/// values of `env`.
pub(crate) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

pub(crate) fn integer_of<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    let number: u64 = text_of(value)?.trim_end_matches(".0").parse().ok()?;
    number.try_into().ok()
}
