//! Device rules in v1. In v2, the runtime loads a BPF program instead.

use std::io;

use crate::cgroup::{Cgroup, leaf_of};
use crate::controller::Controller;
use crate::files;

impl Cgroup {
    /// Applies allow and deny rules in order. They use the kernel's syntax, such as `c 1:3 rwm`, or
    /// `a` for all devices.
    pub fn set_devices(&self, rules: &[(bool, String)]) -> io::Result<()> {
        let (_, dir) = self.dir_with(Controller::Devices)?;
        for (is_allowed, devices) in rules {
            let file = match is_allowed {
                true => "devices.allow",
                false => "devices.deny",
            };
            files::write(&leaf_of(&dir).join(file), devices)?;
        }
        Ok(())
    }
}
