//! The values of an array, from `--values` or `--values-file`.

use anyhow::ensure;
use caprock_process::source;

use crate::cli::job::FieldFlags;

const LINE_BREAKS: [char; 2] = ['\n', '\r'];

/// Returns the values that the flags give, which are none if neither flag is set.
pub(super) fn read(flags: &FieldFlags) -> anyhow::Result<Vec<String>> {
    let Some(path) = &flags.values_file else {
        ensure!(
            flags.values != [""],
            "--values: the list is empty: add a value"
        );
        ensure!(
            !flags.values.iter().any(|it| it.contains(LINE_BREAKS)),
            "--values separates its values with commas, and has a line break: for a value on each \
             line, pass --values-file FILE, or pipe the lines to --values-file -"
        );
        return Ok(flags.values.clone());
    };
    let (name, text) = source::read_argument(path)?;
    // Editors leave spaces that nobody sees. The shell's `read` removes them too.
    let lines = text.split(LINE_BREAKS).map(str::trim);
    let values = Vec::from_iter(lines.filter(|it| !it.is_empty()).map(str::to_owned));
    // The command before a pipe may have failed, which must not run one task without a value.
    ensure!(
        !values.is_empty(),
        "--values-file: {name} is empty: write a value on each line"
    );
    Ok(values)
}
