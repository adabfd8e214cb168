//! The output of a task as JSON, for `logs -o json`.

/// An unterminated line is printed when it reaches this length, which bounds the memory.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Converts a stream to one JSON object per line. Invalid UTF-8 becomes U+FFFD.
#[derive(Debug)]
pub struct JsonLines {
    task: String,
    /// The entry of the task in the `values` of its job.
    pub value: Option<String>,
    stream: &'static str,
    started_line: Vec<u8>,
}

impl JsonLines {
    pub fn new(task: &str, stream: &'static str) -> Self {
        Self {
            task: task.to_owned(),
            value: None,
            stream,
            started_line: Vec::new(),
        }
    }

    /// Returns the objects of the lines that this data completes.
    pub fn convert(&mut self, data: &[u8]) -> String {
        let mut text = String::new();
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            self.started_line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.started_line.len() >= MAX_LINE_BYTES {
                text += &self.take_line();
            }
        }
        text
    }

    /// Returns the object of an unterminated last line, if there is one.
    pub fn finish(mut self) -> String {
        match self.started_line.is_empty() {
            true => String::new(),
            false => self.take_line(),
        }
    }

    fn take_line(&mut self) -> String {
        let line = std::mem::take(&mut self.started_line);
        let line = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(&line));
        let mut object =
            serde_json::json!({"task": self.task, "stream": self.stream, "line": line});
        if let Some(value) = &self.value {
            object["value"] = value.as_str().into();
        }
        format!("{object}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_that_spans_chunks_is_one_object() {
        let mut lines = JsonLines::new("t", "stdout");
        let text = lines.convert(b"gr\xc3") + &lines.convert(b"\xbcn\n\nend") + &lines.finish();
        let line = |it| serde_json::from_str::<serde_json::Value>(it).unwrap()["line"].take();
        assert_eq!(
            text.lines().map(line).collect::<Vec<_>>(),
            ["gr\u{fc}n", "", "end"]
        );
    }
}
