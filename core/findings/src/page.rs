//! An HTML page that needs no other file. Every method except [`Page::figure`] escapes its text.

use crate::{Finding, Status};

const STYLE: &str = include_str!("page.css");

/// A report that is being written from top to bottom.
#[derive(Debug)]
pub struct Page(String);

impl Page {
    /// Starts a page. The verdicts `clean` and `broken` have their own colours.
    pub fn new(title: &str, verdict: &str) -> Self {
        let (title, verdict) = (escape(title), escape(verdict));
        Self(format!(
            "<!doctype html><html lang=en><meta charset=utf-8>\
             <meta name=viewport content='width=device-width'>\
             <title>{title}: {verdict}</title>\n<style>{STYLE}</style>\n\
             <h1>{title}: <span class=\"{verdict}\">{verdict}</span></h1>\n"
        ))
    }

    pub fn paragraph(&mut self, text: &str) {
        self.0 += &format!("<p>{}</p>\n", escape(text));
    }

    pub fn listing(&mut self, heading: &str, text: &str) {
        self.0 += &format!("<h2>{}</h2><pre>{}</pre>\n", escape(heading), escape(text));
    }

    /// Adds a picture, whose text the caller has escaped.
    pub fn figure(&mut self, svg: &str) {
        self.0 += &format!("<figure>{svg}</figure>\n");
    }

    /// Adds a table, unless it has no rows.
    pub fn table(&mut self, heading: &str, titles: &[&str], rows: &[Vec<String>]) {
        if rows.is_empty() {
            return;
        }
        self.0 += &format!("<h2>{}</h2><table><tr>", escape(heading));
        self.0
            .extend(titles.iter().map(|it| format!("<th>{}", escape(it))));
        for row in rows {
            self.0 += "\n<tr>";
            self.0
                .extend(row.iter().map(|it| format!("<td>{}", escape(it))));
        }
        self.0 += "</table>\n";
    }

    /// Adds the result of each check, with its violations.
    pub fn findings(&mut self, findings: &[Finding]) {
        self.0 += "<h2>Promises</h2><table><tr><th>promise<th>result<th>checked<th>broken\n";
        for finding in findings {
            let class = match finding.status {
                Status::Ok => "ok",
                Status::Unchecked => "unchecked",
                Status::Broken => "broken",
            };
            self.0 += &format!("<tr class={class}><td>{}", escape(finding.promise));
            for detail in finding.details() {
                self.0 += &format!("<small>{}</small>", escape(&detail));
            }
            let result = finding.status.label();
            self.0 += &format!("<td>{result}<td>{}<td>{}\n", finding.checked, finding.count);
        }
        self.0 += "</table>\n";
        let unchecked = findings.iter().filter(|it| it.status == Status::Unchecked);
        if let some @ 1.. = unchecked.count() {
            self.paragraph(&format!("{some} of {} promises unchecked.", findings.len()));
        }
    }

    pub fn finish(self) -> String {
        self.0
    }
}

/// Escapes text for HTML and SVG.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
