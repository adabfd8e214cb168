//! Recognizes the variables of a shell that hold credentials, by their names and by their values.
//!
//! A doubtful variable counts as one. Its omission is reported and can be corrected, and a leak
//! cannot.

/// A word of a name contains one of these, as in `PGPASSWORD`.
const PARTS: [&str; 6] = [
    "AUTHORIZATION",
    "CREDENTIAL",
    "PASSPHRASE",
    "PASSWD",
    "PASSWORD",
    "SECRET",
];
/// A word ends with one of these, as in `OPENAI_APIKEY`, but not in `TOKENIZERS_PARALLELISM`.
const ENDINGS: [&str; 5] = ["KEY", "PASS", "PWD", "TOKEN", "WEBHOOK"];
/// These only look like such words, and editors set `GIT_ASKPASS` in every terminal.
const EXCEPTIONS: [&str; 2] = ["ASKPASS", "BYPASS"];
/// These are too short to mean anything within another word.
const WORDS: [&str; 6] = ["COOKIE", "CREDS", "DSN", "JWT", "PAT", "PW"];
/// These name credentials unless the value is a number, as that of `MAX_TOKENS` is.
const PLURALS: [&str; 2] = ["KEYS", "TOKENS"];
/// A name that ends with one of these words says where a credential is, as `TOKEN_FILE` does.
const PLACES: [&str; 3] = ["DIR", "FILE", "PATH"];
/// The length from which letters and digits without a separator can be a generated key.
const RANDOM_LENGTH_MIN: usize = 20;

/// Returns whether a variable seems to hold a credential.
pub fn is_credential(name: &str, value: &str) -> bool {
    // Lmod keeps its state in Base64, and `module` fails without it.
    if value.is_empty() || name.starts_with("_ModuleTable") {
        return false;
    }
    // A function of Bash is code, whose names and assignments say nothing about its data.
    let is_data = !name.starts_with("BASH_FUNC_");
    (is_data && (names_credential(name, value) || has_setting(value)))
        || has_url_with_password(value)
        || has_random_text(value)
}

fn names_credential(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words = name.split(|it: char| !it.is_ascii_alphabetic());
    let words = Vec::from_iter(words.filter(|it| !it.is_empty() && !EXCEPTIONS.contains(it)));
    let is_telling = |word: &&str| {
        PARTS.iter().any(|it| word.contains(it))
            || ENDINGS.iter().any(|it| word.ends_with(it))
            || WORDS.contains(word)
            || (PLURALS.contains(word) && value.parse::<u64>().is_err())
    };
    match words.last() {
        Some(last) if PLACES.contains(last) => false,
        // In other positions, this word begins settings such as `RAY_AUTH_MODE`.
        Some(&"AUTH") => true,
        _ => words.iter().any(is_telling),
    }
}

/// Finds a credential among the settings in a value: `-Ddb.password=x`, `?token=x`, `"auth": "x"`
/// or `Authorization: x`. A colon alone separates the directories of a search path.
fn has_setting(value: &str) -> bool {
    let is_in_word = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    let mut places = ["=", "\":", ": "]
        .into_iter()
        .flat_map(|it| value.match_indices(it));
    places.any(|(at, separator)| {
        let name = value[..at].rsplit(|it| !is_in_word(it)).next();
        let rest = value[at + separator.len()..].trim_start();
        let setting = rest.split(|it| !is_in_word(it)).next();
        names_credential(name.unwrap_or_default(), setting.unwrap_or_default())
    })
}

/// Finds `SCHEME://USER:PASSWORD@HOST`, or `https://TOKEN@HOST`.
fn has_url_with_password(value: &str) -> bool {
    value.match_indices("://").any(|(at, separator)| {
        let address = value[at + separator.len()..].split_whitespace().next();
        let Some((login, _)) = address.and_then(|it| it.split_once('@')) else {
            return false;
        };
        // A password may contain a slash, but a colon after the first one belongs to the path.
        match login.split_once(':') {
            Some((user, _)) => !user.contains('/'),
            None => value[..at].ends_with("https") && !login.contains('/'),
        }
    })
}

/// Finds a generated key of any service, or a private key. Unlike words and hexadecimal digests,
/// those have many letters of both cases. A path may contain such a name without being secret.
fn has_random_text(value: &str) -> bool {
    let is_random = |run: &str| {
        let is_frequent = |case: fn(&u8) -> bool| run.bytes().filter(case).count() * 4 >= run.len();
        run.len() >= RANDOM_LENGTH_MIN
            && is_frequent(u8::is_ascii_uppercase)
            && is_frequent(u8::is_ascii_lowercase)
    };
    let words = value.split_whitespace().filter(|it| !it.starts_with('/'));
    let mut runs = words.flat_map(|word| word.split(|it: char| !it.is_ascii_alphanumeric()));
    value.contains("PRIVATE KEY-----") || runs.any(is_random)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_is_recognized_by_its_name() {
        let names = "AWS_SECRET_ACCESS_KEY AWS_ACCESS_KEY_ID HF_TOKEN PGPASSWORD OPENAI_APIKEY \
                     MYSQL_PWD SSHPASS DB_PASS GITHUB_PAT API_KEY2 API_KEYS api_token SLURM_JWT \
                     REDISCLI_AUTH BORG_PASSPHRASE SLACK_WEBHOOK_URL AZURE_CREDENTIALS SENTRY_DSN";
        for name in names.split_whitespace() {
            assert!(is_credential(name, "sesame"), "{name}");
        }
        assert!(is_credential("DB_PASSWORD", "1234"));
    }

    #[test]
    fn credential_is_recognized_by_its_value() {
        for value in [
            "postgres://ann:sesame@db/shop",
            "redis://:ses/ame@queue",
            "https://a.example.com/simple https://ann:sesame@b.example.com/simple",
            "https://sesame@example.com/shop.git",
            "host=db password=sesame",
            "-Xmx1g -Ddb.password=sesame",
            "https://example.com/data?size=2&access_token=sesame",
            "Endpoint=db;AccountKey=sesame",
            r#"{"auths": {"registry": {"auth": "sesame"}}}"#,
            "Authorization: Bearer sesame",
            "-----BEGIN PRIVATE KEY-----\nsesame",
            "xyz_aB3dEf9hIjKlM0pQrStUvWx7",
            "https://chat.example.com/hooks/aB3dEf9hIjKlM0pQrStUvWx7",
        ] {
            assert!(is_credential("SETTING", value), "{value}");
        }
    }

    #[test]
    fn settings_of_programs_are_not_credentials() {
        for (name, value) in [
            ("PATH", "/opt/key:/opt/aB3dEf9hIjKlM0pQrStUvWx7/bin:/bin"),
            ("TOKENIZERS_PARALLELISM", "false"),
            ("MAX_TOKENS", "4096"),
            ("KEYBOARD", "de"),
            ("GIT_ASKPASS", "/usr/bin/ask"),
            ("HF_TOKEN", ""),
            ("HF_TOKEN_PATH", "/home/ann/token"),
            ("SSH_AUTH_SOCK", "/run/agent"),
            ("GIT_AUTHOR_NAME", "Ann"),
            ("GIT_COMMIT", "3f2a9c0d41b7e6f85a1c2d3e4f5061728394a5b6"),
            ("EXPERIMENT", "LargeModelWithLongerContext2"),
            ("REPOSITORY", "ssh://git@example.com:22/shop"),
            ("IMAGE", "docker://registry/shop:2@sha256:3f2a"),
            ("http_proxy", "http://proxy:3128"),
            ("OPTIONS", "--max-tokens=512 --rate=0.1"),
            (
                "_ModuleTable001_",
                "X01vZHVsZVRhYmxlXyA9IHsKTVR2ZXJzaW9uID0gMywK",
            ),
            ("BASH_FUNC_get_token%%", "() { local key=$1; }"),
        ] {
            assert!(!is_credential(name, value), "{name}");
        }
    }
}
