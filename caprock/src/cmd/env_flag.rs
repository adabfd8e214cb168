//! The flag `--env` of the commands that start tasks.

use std::collections::BTreeMap;

use anyhow::{anyhow, ensure};
use caprock_jobs::spec::dotenv;

/// Returns the variables that the flag's values set. The last value of a name applies.
pub fn parse(texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for text in texts {
        // An unset variable of the shell looks like this: `--env "$SETTING"`.
        ensure!(!text.trim().is_empty(), "--env is empty: write NAME=VALUE");
        values.extend(dotenv::parse_entry(text).map_err(|error| anyhow!("--env: {error}"))?);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_may_be_a_line_of_a_dotenv_file_but_not_empty() {
        let values = parse(&["A=0", "export A=1", "B = 2"].map(String::from)).unwrap();
        assert_eq!(
            serde_json::json!(values),
            serde_json::json!({"A": "1", "B": "2"})
        );
        assert!(parse(&[String::new()]).is_err());
    }
}
