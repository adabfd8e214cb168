//! Joins the modules of `web/` into one script and one style sheet. A browser needs about half a
//! second longer to load them as separate files, and the build must not depend on Node.js.
//!
//! Only the syntax that the console uses is supported: named imports without cycles, and exported
//! constants, functions and classes. Anything else fails the build.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};

/// The exported declarations that keep their value, and so can be copied to the importing module.
const DECLARATIONS: [&str; 4] = ["const ", "function ", "async function ", "class "];

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=web");
    let out = PathBuf::from(env::var_os("OUT_DIR").context("OUT_DIR is not set")?);
    let mut script = Script::default();
    let entry = script.add(Path::new("web/main.js"), &[])?;
    let text = format!("{}export const {{ start }} = {entry};\n", script.text);
    fs::write(out.join("main.js"), text)?;
    fs::write(out.join("main.css"), styles(Path::new("web/styles"))?)?;
    Ok(())
}

/// Replaces each `@import` of `main.css` with the file that it names.
fn styles(directory: &Path) -> Result<String> {
    let main = fs::read_to_string(directory.join("main.css"))?;
    let expand = |line: &str| {
        let name = line.strip_prefix("@import \"");
        match name.and_then(|name| name.strip_suffix("\";")) {
            Some(name) => fs::read_to_string(directory.join(name)).context(name.to_owned()),
            None => Ok(format!("{line}\n")),
        }
    };
    main.lines().map(expand).collect()
}

/// The modules that have been joined so far, each after those that it imports.
#[derive(Default)]
struct Script {
    modules: Vec<PathBuf>,
    text: String,
}

impl Script {
    /// Adds a module and its imports, and returns the variable that holds its exports.
    fn add(&mut self, path: &Path, importers: &[&Path]) -> Result<String> {
        let name = path.display();
        let path = path.canonicalize().context(name.to_string())?;
        ensure!(!importers.contains(&&*path), "{name} is in an import cycle");
        if let Some(index) = self.modules.iter().position(|known| *known == path) {
            return Ok(format!("module{index}"));
        }
        let source = fs::read_to_string(&path)?;
        let (mut rest, mut body, mut exports) = (source.as_str(), String::new(), Vec::new());
        while let Some((line, after)) = rest.split_once('\n') {
            if line.starts_with("import ") {
                let import = parse_import(rest);
                let (names, file, after) = import.context(format!("{name}: unsupported {line}"))?;
                let module =
                    self.add(&path.with_file_name(file), &[importers, &[&path]].concat())?;
                body.extend([
                    "const {",
                    &names.replace(" as ", ": "),
                    "} = ",
                    &module,
                    ";\n",
                ]);
                rest = after;
                continue;
            }
            let declaration = line.strip_prefix("export ");
            match declaration.map(declared_name) {
                Some(Some(export)) => exports.push(export),
                Some(None) => bail!("{name}: unsupported {line}"),
                None => {}
            }
            body.extend([declaration.unwrap_or(line), "\n"]);
            rest = after;
        }
        ensure!(rest.is_empty(), "{name} does not end with a newline");
        let (variable, exports) = (format!("module{}", self.modules.len()), exports.join(", "));
        let module =
            format!("const {variable} = (() => {{\n{body}return {{ {exports} }};\n}})();\n");
        self.text.push_str(&module);
        self.modules.push(path);
        Ok(variable)
    }
}

/// Splits `import { NAMES } from "FILE";` into the names, the file, and the text that follows.
fn parse_import(text: &str) -> Option<(&str, &str, &str)> {
    let (names, rest) = text.strip_prefix("import {")?.split_once('}')?;
    let (file, rest) = rest.strip_prefix(" from \"")?.split_once("\";\n")?;
    Some((names, file, rest))
}

fn declared_name(declaration: &str) -> Option<&str> {
    let mut keywords = DECLARATIONS.iter();
    let rest = keywords.find_map(|keyword| declaration.strip_prefix(keyword))?;
    let name = rest
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .next();
    name.filter(|name| !name.is_empty())
}
