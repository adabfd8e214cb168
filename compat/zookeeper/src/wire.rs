//! Jute, ZooKeeper's encoding: big-endian numbers and length-prefixed strings.

/// The error for bytes that are not a ZooKeeper client message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The message ends before its last field.
    #[error("the message is truncated")]
    Short,
    /// A length is negative and not -1, which means null.
    #[error("a length is negative")]
    Length,
    /// A path or name is not valid UTF-8.
    #[error("a string is not valid UTF-8")]
    Text,
}

/// Reads fields from the front.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn int(&mut self) -> Result<i32, Malformed> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn long(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a boolean. Any byte other than 0 is true.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        self.array::<1>().map(|[byte]| byte != 0)
    }

    /// Reads length-prefixed bytes, treating null as empty.
    pub fn buffer(&mut self) -> Result<&'a [u8], Malformed> {
        match self.int()? {
            -1 => Ok(&[]),
            length => self.take(usize::try_from(length).map_err(|_| Malformed::Length)?),
        }
    }

    pub fn text(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.buffer()?).map_err(|_| Malformed::Text)
    }

    /// Reads a list of strings. The declared length is untrusted, so no memory is reserved for it.
    pub fn texts(&mut self) -> Result<Vec<&'a str>, Malformed> {
        let count = self.int()?;
        (0..count).map(|_| self.text()).collect()
    }
}

/// Writes fields one after the other.
#[derive(Debug, Default, Clone)]
pub struct Writer(Vec<u8>);

impl Writer {
    #[must_use]
    pub fn int(mut self, value: i32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    #[must_use]
    pub fn long(mut self, value: i64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    #[must_use]
    pub fn bool(mut self, value: bool) -> Self {
        self.0.push(value.into());
        self
    }

    #[must_use]
    pub fn buffer(self, bytes: &[u8]) -> Self {
        let length = i32::try_from(bytes.len()).expect("answers are short");
        let mut this = self.int(length);
        this.0.extend(bytes);
        this
    }

    /// Appends these fields.
    #[must_use]
    pub fn then(mut self, fields: &Writer) -> Self {
        self.0.extend(&fields.0);
        self
    }

    /// Returns the message with its length prefix, ready to be sent.
    pub fn framed(self) -> Vec<u8> {
        Writer::default().buffer(&self.0).0
    }
}
