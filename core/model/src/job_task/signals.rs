//! The environment variables that choose the signals of a task.

const STOP: &str = "CAPROCK_STOP_SIGNAL";
const STOP_MAIN_ONLY: &str = "CAPROCK_STOP_MAIN_ONLY";
const WARNING: &str = "CAPROCK_WARN_SIGNAL";
const WARNING_MARK: &str = "CAPROCK_WARN_MARK";

/// The signals that an agent sends to a task. Their names may omit `SIG`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signals<'a> {
    /// The signal that replaces SIGTERM.
    pub stop: Option<&'a str>,
    /// Whether only the main program gets the stop signal.
    pub stops_main_only: bool,
    /// The signal that announces the time limit.
    pub warning: Option<&'a str>,
    /// The name of a variable. Processes that have it get the warning instead of the main program.
    pub warning_mark: Option<&'a str>,
}

impl<'a> Signals<'a> {
    /// Reads an environment, in which later entries override earlier ones.
    pub fn decode(environment: &'a [(String, String)]) -> Self {
        let get = |wanted: &str| {
            let (_, value) = environment.iter().rfind(|(name, _)| name == wanted)?;
            Some(value.as_str())
        };
        Self {
            stop: get(STOP),
            stops_main_only: get(STOP_MAIN_ONLY) == Some("true"),
            warning: get(WARNING),
            warning_mark: get(WARNING_MARK),
        }
    }

    /// Returns the variables that are set.
    pub fn encode(self) -> impl Iterator<Item = (String, String)> {
        let fields = self.fields().into_iter();
        fields.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
    }

    /// Returns whether [`Self::decode`] reads this variable.
    pub fn is_variable(name: &str) -> bool {
        Self::default().fields().iter().any(|it| it.0 == name)
    }

    fn fields(self) -> [(&'static str, Option<&'a str>); 4] {
        [
            (STOP, self.stop),
            (STOP_MAIN_ONLY, self.stops_main_only.then_some("true")),
            (WARNING, self.warning),
            (WARNING_MARK, self.warning_mark),
        ]
    }
}
