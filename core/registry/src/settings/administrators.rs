//! Decides which names of the setting `administrators` have rights beside an ACL file.
//!
//! Up to 0.9.0, a file cancelled the setting, so stored values, flags and snapshots may still list
//! people who have left. Beside a file, a name thus counts only if it is *appointed*: a command
//! has added it, or has stored a file while the name had its rights. Flags appoint nobody.

use std::collections::BTreeSet;

use super::Settings;

/// The record with the appointed names. It is no setting, so masters of 0.9.0 only pass it on.
pub const APPOINTED: &str = "appointed-administrators";
const ADMINISTRATORS: &str = "administrators";
const ACLS: &str = "acls";

/// Splits a list of principals, which has the form of the flag.
pub fn names_in(list: Option<&str>) -> impl Iterator<Item = &str> {
    let names = list.into_iter().flat_map(|list| list.split(','));
    names.map(str::trim).filter(|name| !name.is_empty())
}

impl Settings {
    pub fn has_acl_file(&self) -> bool {
        self.value(ACLS).is_some()
    }

    /// Makes one principal an administrator, whichever ACL file the cluster has. Returns whether
    /// that has changed anything.
    pub fn appoint(&mut self, name: &str) -> bool {
        let (listed, mut appointed) = (self.names(ADMINISTRATORS), self.names(APPOINTED));
        let is_listed = listed.contains(name);
        if !is_listed {
            let names = names_in(self.value(ADMINISTRATORS)).chain([name]);
            let names = Vec::from_iter(names).join(",");
            self.set(ADMINISTRATORS, Some(&names));
        }
        let is_new = appointed.insert(name.to_owned());
        self.put_appointed(&appointed);
        is_new || !is_listed
    }

    /// Records whom a command appoints. Call it before the setting gets its new value.
    pub(super) fn note_command(&mut self, setting: &str, value: Option<&str>) {
        let (listed, has_file) = (self.names(ADMINISTRATORS), self.has_acl_file());
        if setting == ADMINISTRATORS {
            // A script that repeats an old list must not give rights to its names.
            let appointed = self.names(APPOINTED);
            let is_appointed =
                |name: &&str| !has_file || !listed.contains(*name) || appointed.contains(*name);
            let names = names_in(value).filter(is_appointed).map(str::to_owned);
            self.put_appointed(&names.collect());
        } else if setting == ACLS && value.is_some() && !has_file {
            self.put_appointed(&listed);
        }
    }

    /// Forgets the names that a flag has removed, so that no flag can appoint them again.
    pub(super) fn forget_unlisted(&mut self) {
        self.put_appointed(&(&self.names(APPOINTED) & &self.names(ADMINISTRATORS)));
    }

    fn names(&self, record: &str) -> BTreeSet<String> {
        names_in(self.value(record)).map(str::to_owned).collect()
    }

    fn put_appointed(&mut self, names: &BTreeSet<String>) {
        if names.is_empty() {
            self.records.remove(APPOINTED);
        } else {
            let names = Vec::from_iter(names.iter().map(String::as_str));
            self.set(APPOINTED, Some(&names.join(",")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Submission;

    const FILE: (&str, &str) = (ACLS, "{}");

    fn start(settings: &mut Settings, flags: &[(&str, &str)]) {
        let flags = flags.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
        settings.submit(Submission {
            member: 1,
            flags: &flags.collect(),
            members: None,
            in_use: &[],
            needs: &[],
        });
    }

    #[test]
    fn overridden_name_gets_rights_only_by_an_appointment_of_its_own() {
        let mut settings = Settings::default();
        start(&mut settings, &[FILE, (ADMINISTRATORS, "old,ops")]);
        start(&mut settings, &[FILE, (ADMINISTRATORS, "old,ops,eve")]);
        settings.set(ACLS, Some(r#"{"permissive": false}"#));
        settings.set(ADMINISTRATORS, Some("old,ops,eve"));
        assert_eq!(settings.value(APPOINTED), None);

        settings.set(ADMINISTRATORS, Some("old,ops,ann"));
        assert!(settings.appoint("ops") && settings.appoint("ben") && !settings.appoint("ben"));
        assert_eq!(settings.value(APPOINTED), Some("ann,ben,ops"));
        assert_eq!(settings.value(ADMINISTRATORS), Some("old,ops,ann,ben"));
        settings.set(ADMINISTRATORS, None);
        assert_eq!(settings.value(APPOINTED), None);
    }

    #[test]
    fn file_from_a_command_keeps_every_administrator_and_one_from_a_flag_the_appointed() {
        let mut settings = Settings::default();
        start(&mut settings, &[(ADMINISTRATORS, "ann")]);
        settings.appoint("ops");
        let mut by_flag = settings.clone();
        start(&mut by_flag, &[FILE, (ADMINISTRATORS, "ann")]);
        assert_eq!(by_flag.value(APPOINTED), Some("ops"));
        settings.set(ACLS, Some(FILE.1));
        assert_eq!(settings.value(APPOINTED), Some("ann,ops"));
    }

    #[test]
    fn flag_cannot_restore_a_name_that_it_has_removed() {
        let mut settings = Settings::default();
        start(&mut settings, &[FILE]);
        settings.appoint("ops");
        for names in ["ann", "ann,ops"] {
            start(&mut settings, &[FILE, (ADMINISTRATORS, names)]);
            assert_eq!(settings.value(ADMINISTRATORS), Some(names));
            assert_eq!(settings.value(APPOINTED), None);
        }
    }
}
