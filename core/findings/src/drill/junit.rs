//! The report of a drill as JUnit XML, with one test case for each promise.

use super::Report;
use crate::{Status, page};

const SUITE: &str = "caprock-drill";
const PLAN: &str = "the drill finishes its plan";

impl Report {
    /// Renders the report for a CI system.
    pub fn junit(&self) -> String {
        let with = |status| {
            self.findings
                .iter()
                .filter(|it| it.status == status)
                .count()
        };
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
             <testsuite name=\"{SUITE}\" tests=\"{}\" failures=\"{}\" errors=\"{}\" \
             skipped=\"{}\" time=\"{:.3}\" timestamp=\"{}\">\n<properties>\n",
            self.findings.len() + 1,
            with(Status::Broken),
            usize::from(!self.errors.is_empty()),
            with(Status::Unchecked),
            self.duration_ms as f64 / 1000.0,
            escape(&self.about.started_at),
        );
        for (name, value) in self.about.facts() {
            xml += &format!("<property name=\"{name}\" value=\"{}\"/>\n", escape(&value));
        }
        xml += "</properties>\n";
        for finding in &self.findings {
            let element = match finding.status {
                Status::Ok => None,
                Status::Unchecked => Some("skipped"),
                Status::Broken => Some("failure"),
            };
            xml += &case(finding.promise, element, &Vec::from_iter(finding.details()));
        }
        let element = (!self.errors.is_empty()).then_some("error");
        xml += &case(PLAN, element, &self.errors);
        let text = escape(&self.to_string());
        xml + &format!("<system-out>{text}</system-out>\n</testsuite>\n</testsuites>\n")
    }
}

fn case(name: &str, element: Option<&str>, details: &[String]) -> String {
    let result = element.map(|element| {
        let message = escape(details.first().map_or("", String::as_str));
        let text = escape(&details.join("\n"));
        format!("<{element} message=\"{message}\">{text}</{element}>")
    });
    let (name, result) = (escape(name), result.unwrap_or_default());
    format!("<testcase classname=\"{SUITE}\" name=\"{name}\">{result}</testcase>\n")
}

/// XML cannot contain most control characters, not even as references.
fn escape(text: &str) -> String {
    let is_forbidden = |it: char| {
        it.is_control() && !matches!(it, '\n' | '\t') || matches!(it, '\u{fffe}' | '\u{ffff}')
    };
    page::escape(text).replace(is_forbidden, "\u{fffd}")
}
