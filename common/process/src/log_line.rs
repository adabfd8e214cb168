//! Writes the lines that the state machines emit to the process log.

/// Logs a `LogLine` without its unset fields. It is a macro so that log filters see the module of
/// the caller.
#[macro_export]
macro_rules! log_line {
    ($line:expr) => {
        $crate::log_line!($line; agent, framework, executor, task, epoch, term, count, detail)
    };
    ($line:expr; $($field:ident),*) => {{
        use ::caprock_model::log_line::{LogLevel, LogLine};
        let LogLine { level, message, $($field),* } = $line;
        match level {
            LogLevel::Info => ::tracing::info!($($field),*, "{message}"),
            LogLevel::Warn => ::tracing::warn!($($field),*, "{message}"),
        }
    }};
}
