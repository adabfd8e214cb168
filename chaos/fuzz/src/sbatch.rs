//! Fuzzes the `#SBATCH` lines of Slurm scripts. Every message must name the script, and a job that
//! is accepted must reach a master unchanged.

use std::collections::BTreeMap;

use caprock_job_file::check;
use caprock_job_file::sbatch::{Directives, Overrides};
use caprock_jobs::Spec;

use crate::job_files::assert_reaches_master;

const FILE: &str = "job.sh";

/// Applies the input as the text of a script.
pub fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    let (spec, found) = job_of(text);
    for message in found.refusals.iter().chain(&found.warnings) {
        assert!(message.starts_with(FILE), "{message}");
    }
    if found.refusals.is_empty() && check(&spec).is_ok() {
        assert_reaches_master(&spec);
    }
}

fn job_of(text: &str) -> (Spec, Directives) {
    let mut spec = Spec::new("job", "true");
    spec.work_dir = Some("/home/me".to_owned());
    let variables = BTreeMap::from([("HOME".to_owned(), "/home/me".to_owned())]);
    let found = Directives::apply((FILE, text), &variables, (&mut spec, &Overrides::default()));
    if let Some(export) = &found.export {
        export.apply(&variables, true, &mut spec);
    }
    (spec, found)
}

const SCRIPTS: [&str; 4] = [
    "#!/bin/bash\n#SBATCH -J 'my fit' -o out/%j.log --error=%A_%a.err --open-mode=append\n\
     #SBATCH --time=1-02:30:00 --signal=B:USR1@60 # a comment\n#SBATCH --mem=4G --tmp 10G\nrun\n",
    "#!/bin/sh\n#SBATCH -N1 -n4 -c2 --mem-per-cpu=500M --array=1-9:2,20%3\n\
     #SBATCH --dependency=afterok:12:13,singleton --export=ALL,A=b,'C=d,e'\n",
    "#!/bin/sh\n#SBATCH --gres=gpu:a100:2,scratch:1 --cpus-per-gpu=4 --mem-per-gpu=8G\n\
     #SBATCH --constraint=\"fast&ssd\" --exclude=node[01-03,7],login -p long\n",
    "#!/bin/sh\n#SLURM --exclusive --tres-per-task=cpu=2,gres/gpu:1 --chdir=/data\n\
     #PBS -l walltime=1\n #SBATCH -t 5\nrun\n#SBATCH --mail-type=END\n",
];

/// Returns valid scripts.
pub fn seeds() -> Vec<Vec<u8>> {
    SCRIPTS.map(|text| text.as_bytes().to_vec()).to_vec()
}

#[cfg(test)]
mod tests {
    /// Mutations of a rejected seed would rarely get past its mistake.
    #[test]
    fn seeds_are_accepted() {
        for text in super::SCRIPTS {
            let (spec, found) = super::job_of(text);
            assert_eq!(found.refusals, [""; 0]);
            super::check(&spec).unwrap();
        }
    }
}
