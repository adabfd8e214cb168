//! The trace of a run, which can be kept, printed or discarded.

/// The destination of the trace.
#[derive(Debug, Default)]
pub enum Trace {
    #[default]
    Off,
    /// Prints to standard output as events happen.
    Print,
    Keep(Vec<String>),
}

impl Trace {
    pub fn keep() -> Self {
        Self::Keep(Vec::new())
    }

    pub fn is_on(&self) -> bool {
        !matches!(self, Self::Off)
    }

    /// Adds a line with its time in milliseconds since the start.
    pub fn line(&mut self, at: i64, text: &str) {
        match self {
            Self::Off => {}
            Self::Print => println!("{at:>9} {text}"),
            Self::Keep(lines) => lines.push(format!("{at:>9} {text}")),
        }
    }

    /// Returns the lines that were kept.
    pub fn lines(&self) -> &[String] {
        match self {
            Self::Keep(lines) => lines,
            Self::Off | Self::Print => &[],
        }
    }
}
