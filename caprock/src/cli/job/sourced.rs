//! Flags whose meaning depends on whether they were typed or inherited from the environment.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, Error, FromArgMatches};

/// A group of flags, with and without their environment variables. A variable that is meant for
/// one command, such as `CAPROCK_ROLE`, must neither change nor break another.
#[derive(Debug)]
pub struct Sourced<T> {
    pub all: T,
    /// Only the flags of the command line.
    pub typed: T,
    /// The long names of the flags that only the environment sets.
    pub inherited: Vec<String>,
}

impl<T: Args + Default> FromArgMatches for Sourced<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let (mut without, mut inherited) = (matches.clone(), Vec::new());
        for flag in T::augment_args(Command::new("group")).get_arguments() {
            let id = flag.get_id().as_str();
            if matches.value_source(id) == Some(ValueSource::EnvVariable)
                && without.try_clear_id(id).is_ok()
            {
                inherited.extend(flag.get_long().map(str::to_owned));
            }
        }
        let mut typed = T::default();
        typed.update_from_arg_matches_mut(&mut without)?;
        Ok(Self {
            all: T::from_arg_matches(matches)?,
            typed,
            inherited,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<T: Args + Default> Args for Sourced<T> {
    fn augment_args(command: Command) -> Command {
        T::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}
