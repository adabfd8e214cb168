//! The placeholders for the size of a task and for its gang.

use std::fmt;

/// An amount of a task's resources, such as `mem` or `mem * 0.75`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size<'a> {
    /// One of [`Size::RESOURCES`].
    pub resource: &'a str,
    /// A positive decimal number.
    factor: Option<&'a str>,
}

impl<'a> Size<'a> {
    pub const RESOURCES: [&'static str; 4] = ["cpus", "mem", "disk", "gpus"];
    /// Converts MB to bytes, with room to spare.
    const FACTOR_MAX: f64 = 1e9;

    /// Returns the whole amount of a resource.
    pub const fn of(resource: &'a str) -> Self {
        Self {
            resource,
            factor: None,
        }
    }

    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let size = match text.split_once('*') {
            Some((resource, factor)) => Self {
                resource: resource.trim(),
                factor: Some(factor.trim()),
            },
            None => Self::of(text),
        };
        let is_valid = size.factor.is_none() || size.factor().is_some();
        (is_valid && Self::RESOURCES.contains(&size.resource)).then_some(size)
    }

    fn factor(self) -> Option<f64> {
        let is_decimal = |text: &&str| text.chars().all(|c| c.is_ascii_digit() || c == '.');
        let factor: f64 = self.factor.filter(is_decimal)?.parse().ok()?;
        (factor > 0.0 && factor <= Self::FACTOR_MAX).then_some(factor)
    }

    /// Returns the value for a task with this amount. Only `cpus` without a factor has a fraction,
    /// because options such as `-Xmx` and `--cores` accept neither a fraction nor 0.
    pub fn format(self, amount: f64) -> String {
        let product = match self.factor() {
            None if self.resource == "cpus" => return amount.to_string(),
            factor => amount * factor.unwrap_or(1.0),
        };
        let least = if amount > 0.0 { 1.0 } else { 0.0 };
        // In binary, 100 * 0.29 is slightly less than 29.
        (product + 1e-6).floor().max(least).to_string()
    }
}

impl fmt::Display for Size<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.factor {
            Some(factor) => write!(f, "{} * {factor}", self.resource),
            None => f.write_str(self.resource),
        }
    }
}

/// A list with one entry for each task of a gang.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GangList {
    Hosts,
    Ports,
    /// Each entry is `HOST:PORT`.
    Peers,
}

impl GangList {
    pub const ALL: [Self; 3] = [Self::Hosts, Self::Ports, Self::Peers];

    pub fn name(self) -> &'static str {
        match self {
            Self::Hosts => "hosts",
            Self::Ports => "ports",
            Self::Peers => "peers",
        }
    }

    /// Returns the environment variable that holds the list.
    pub fn variable(self) -> &'static str {
        match self {
            Self::Hosts => "CAPROCK_GANG_HOSTS",
            Self::Ports => "CAPROCK_GANG_PORTS",
            Self::Peers => "CAPROCK_GANG_PEERS",
        }
    }

    /// Parses `LIST` or `LIST.INDEX`.
    pub(super) fn parse(text: &str) -> Option<(Self, Option<u32>)> {
        let (name, index) = match text.split_once('.') {
            Some((name, index)) => (name, Some(index.parse().ok()?)),
            None => (text, None),
        };
        Some((Self::ALL.into_iter().find(|it| it.name() == name)?, index))
    }
}

/// The start of the variables that hold the size of a task. A shorter name such as `CAPROCK_CPUS`
/// could be taken for a flag by a `caprock` command that the task runs.
pub const SIZE_PREFIX: &str = "CAPROCK_TASK_";
/// The start of the variables that hold the attributes of a task's agent.
pub const ATTRIBUTE_PREFIX: &str = "CAPROCK_ATTRIBUTE_";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_whole_numbers_except_for_plain_cpus() {
        for (text, amount, expected) in [
            ("cpus", 0.5, "0.5"),
            ("cpus", 3.0, "3"),
            ("cpus * 1", 0.5, "1"),
            ("cpus*2", 1.75, "3"),
            ("mem", 777.5, "777"),
            ("mem * 0.29", 100.0, "29"),
            ("mem * 1048576", 4096.0, "4294967296"),
            ("gpus * 2", 0.0, "0"),
        ] {
            assert_eq!(
                Size::parse(text).unwrap().format(amount),
                expected,
                "{text}"
            );
        }
        for text in [
            "ram",
            "mem *",
            "mem * 0",
            "mem * -1",
            "mem * inf",
            "mem * 2 * 2",
        ] {
            assert_eq!(Size::parse(text), None, "{text}");
        }
    }
}
