//! Writes JSON directly to bytes, so that large responses are not first built as trees of values.

use caprock_proto::MesosMessage;
use serde::Serialize;

/// An object that is being written, field by field. Each name is given once.
#[derive(Debug)]
pub struct Object<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
}

/// Returns a complete JSON object.
#[cfg(test)]
pub fn object(write: impl FnOnce(&mut Object<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    append(&mut out, write);
    out
}

/// Appends a complete JSON object to a buffer.
pub fn append(out: &mut Vec<u8>, write: impl FnOnce(&mut Object<'_>)) {
    out.push(b'{');
    write(&mut Object {
        out,
        is_empty: true,
    });
    out.push(b'}');
}

fn value(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("names are strings and a vector grows as needed");
}

impl Object<'_> {
    fn name(&mut self, name: &str) {
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        value(self.out, name);
        self.out.push(b':');
    }

    /// Writes a field with any serializable value, including API messages.
    pub fn field(&mut self, name: &str, of: impl Serialize) {
        self.name(name);
        value(self.out, &of);
    }

    /// Writes a field if it has a value.
    pub fn optional(&mut self, name: &str, of: Option<impl Serialize>) {
        if let Some(of) = of {
            self.field(name, of);
        }
    }

    /// Writes a field whose value is an object.
    pub fn object(&mut self, name: &str, write: impl FnOnce(&mut Object<'_>)) {
        self.name(name);
        append(self.out, write);
    }

    /// Writes a field whose value is a list, with one object for each item.
    pub fn list<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Object<'_>, T),
    ) {
        self.array(name, items, |out, item| append(out, |o| write(o, item)));
    }

    /// Writes a field whose value is a list of API messages.
    pub fn messages(&mut self, name: &str, messages: impl Iterator<Item: MesosMessage>) {
        self.array(name, messages, |out, message| message.write_json(out));
    }

    fn array<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Vec<u8>, T),
    ) {
        self.name(name);
        self.out.push(b'[');
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.out.push(b',');
            }
            write(self.out, item);
        }
        self.out.push(b']');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_lists_and_values_nest() {
        let text = object(|o| {
            o.field("a \"name\"", "a\nvalue");
            o.optional("left out", None::<u8>);
            o.object("empty", |_| {});
            o.list("list", [1, 2], |o, n| o.field("n", n));
            o.list("none", [], |_, ()| {});
            o.field("endless", f64::INFINITY);
        });
        assert_eq!(
            String::from_utf8(text).unwrap(),
            concat!(
                r#"{"a \"name\"":"a\nvalue","empty":{},"#,
                r#""list":[{"n":1},{"n":2}],"none":[],"endless":null}"#,
            )
        );
    }
}
