//! The system calls that Docker's default profile allows. Calls that are known and not allowed fail
//! with EPERM. All others fail with ENOSYS, so that libraries fall back to older calls.

use std::collections::BTreeSet;

use oci_spec::runtime::{Arch, LinuxSeccompAction, LinuxSeccompArgBuilder, LinuxSeccompOperator};

use super::{ArchMap, Condition, Profile, Rule, Target};

/// The system calls that every container may use.
const ALWAYS: &str = "
accept accept4 access adjtimex alarm bind brk cachestat capget capset chdir chmod chown chown32
clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64
clock_nanosleep clock_nanosleep_time64 close close_range connect copy_file_range creat dup dup2
dup3 epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait
epoll_wait_old eventfd eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64
fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat
fcntl fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64
fstatat64 fstatfs fstatfs64 fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait
futex_waitv futex_wake futimesat get_robust_list get_thread_area getcpu getcwd getdents getdents64
getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername
getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid getresuid32
getrlimit getrusage getsid getsockname getsockopt gettid gettimeofday getuid getuid32 getxattr
getxattrat inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy
io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set ipc
kill landlock_add_rule landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr
link linkat listen listmount listxattr listxattrat llistxattr _llseek lremovexattr lseek lsetxattr
lstat lstat64 madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir mkdirat
mknod mknodat mlock mlock2 mlockall mmap mmap2 mprotect mq_getsetattr mq_notify mq_open
mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal
msgctl msgget msgrcv msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat
_newselect open openat openat2 pause pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free
pkey_mprotect poll ppoll ppoll_time64 prctl pread64 preadv preadv2 prlimit64 process_mrelease
pselect6 pselect6_time64 pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv recv
recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages removexattr removexattrat rename
renameat renameat2 restart_syscall rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask
rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo
sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr sched_getparam
sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity
sched_setattr sched_setparam sched_setscheduler sched_yield seccomp select semctl semget semop
semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg sendto set_robust_list
set_thread_area set_tid_address setfsgid setfsgid32 setfsuid setfsuid32 setgid setgid32 setgroups
setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32 setresuid
setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 setxattr setxattrat
shmat shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask sigreturn socketcall
socketpair splice stat stat64 statfs statfs64 statmount statx symlink symlinkat sync
sync_file_range syncfs sysinfo tee tgkill time timer_create timer_delete timer_getoverrun
timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create timerfd_gettime
timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64 ugetrlimit
umask uname unlink unlinkat uretprobe utime utimensat utimensat_time64 utimes vfork vmsplice wait4
waitid waitpid write writev";

/// The system calls that each capability additionally allows.
const BY_CAPABILITY: [(&str, &str); 13] = [
    ("DAC_READ_SEARCH", "open_by_handle_at"),
    (
        "SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount \
         mount_setattr move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname \
         sethostname setns syslog umount umount2 unshare",
    ),
    ("SYS_BOOT", "reboot"),
    ("SYS_CHROOT", "chroot"),
    ("SYS_MODULE", "delete_module finit_module init_module"),
    ("SYS_PACCT", "acct"),
    (
        "SYS_PTRACE",
        "kcmp pidfd_getfd process_madvise process_vm_readv process_vm_writev ptrace",
    ),
    ("SYS_RAWIO", "ioperm iopl"),
    (
        "SYS_TIME",
        "clock_settime clock_settime64 settimeofday stime",
    ),
    ("SYS_TTY_CONFIG", "vhangup"),
    (
        "SYS_NICE",
        "get_mempolicy mbind set_mempolicy set_mempolicy_home_node",
    ),
    ("SYSLOG", "syslog"),
    ("BPF", "bpf"),
];

/// The system calls that are denied regardless of capabilities.
const NEVER: &str = "
add_key io_uring_enter io_uring_register io_uring_setup kexec_file_load kexec_load keyctl
migrate_pages move_pages nfsservctl pivot_root request_key swapoff swapon _sysctl sysfs uselib
userfaultfd ustat vm86 vm86old";

/// The system calls that are allowed on specific architectures.
const BY_ARCH: [(&[&str], &str); 6] = [
    (&["ppc64le"], "swapcontext sync_file_range2"),
    (
        &["arm", "arm64"],
        "arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls sync_file_range2",
    ),
    (&["amd64", "x32"], "arch_prctl"),
    (&["amd64", "x32", "x86"], "modify_ldt"),
    (
        &["s390", "s390x"],
        "s390_pci_mmio_read s390_pci_mmio_write s390_runtime_instr",
    ),
    (&["riscv64"], "riscv_flush_icache"),
];

const ARCHITECTURES: [(Arch, &[Arch]); 6] = [
    (
        Arch::ScmpArchX86_64,
        &[Arch::ScmpArchX86, Arch::ScmpArchX32],
    ),
    (Arch::ScmpArchAarch64, &[Arch::ScmpArchArm]),
    (Arch::ScmpArchS390x, &[Arch::ScmpArchS390]),
    (Arch::ScmpArchRiscv64, &[]),
    (Arch::ScmpArchPpc64le, &[]),
    (Arch::ScmpArchLoongarch64, &[]),
];

/// The allowed arguments of `personality`: Linux, its 32-bit and UNAME26 variants, and the value
/// that only queries the setting.
const PERSONALITIES: [u64; 5] = [0, 8, 0x20000, 0x20008, 0xffff_ffff];
/// AF_ALG exposes the kernel's cryptography code, and AF_VSOCK reaches the hypervisor.
const REFUSED_FAMILIES: [u64; 2] = [38, 40];
/// The other address families from AF_ALG on. Listing them also refuses an argument that only
/// differs from a refused family in the upper 32 bits, which the kernel ignores.
const LATER_FAMILIES: [u64; 6] = [39, 41, 42, 43, 44, 45];
/// The flags of `clone` that make namespaces.
const NEW_NAMESPACES: u64 = 0x7e02_0000;
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

pub(super) fn profile(target: &Target<'_>) -> Profile {
    let mut rules = vec![allow(ALWAYS)];
    // On older kernels, a tracer could bypass the filter.
    rules.push(Rule {
        includes: Some(Condition {
            min_kernel: Some("4.8".into()),
            ..Condition::default()
        }),
        ..allow("process_vm_readv process_vm_writev ptrace")
    });
    let (less, equal) = (
        LinuxSeccompOperator::ScmpCmpLt,
        LinuxSeccompOperator::ScmpCmpEq,
    );
    rules.push(when("socket", 0, REFUSED_FAMILIES[0], less));
    rules.extend(LATER_FAMILIES.map(|family| when("socket", 0, family, equal)));
    rules.extend(REFUSED_FAMILIES.map(|family| refuse(when("socket", 0, family, equal))));
    rules.extend(PERSONALITIES.map(|value| when("personality", 0, value, equal)));
    rules.extend(BY_CAPABILITY.map(|(capability, names)| Rule {
        includes: Some(capable(capability)),
        ..allow(names)
    }));
    rules.push(Rule {
        includes: Some(capable("PERFMON")),
        ..allow("perf_event_open")
    });
    rules.extend(BY_ARCH.map(|(arches, names)| Rule {
        includes: Some(on(arches)),
        ..allow(names)
    }));
    rules.extend(clone_without_namespaces());
    rules.extend(clone_with_namespaces(target));
    rules.retain(|rule| rule.applies(target));
    let privileged = BY_CAPABILITY.iter().map(|(_, names)| *names);
    let known = privileged.chain([NEVER]).flat_map(str::split_whitespace);
    let has_rule = |name: &str| {
        rules
            .iter()
            .flat_map(|rule| &rule.names)
            .any(|one| one == name)
    };
    let refused: BTreeSet<&str> = known.filter(|name| !has_rule(name)).collect();
    rules.push(refuse(allow(&Vec::from_iter(refused).join(" "))));
    Profile {
        default_action: LinuxSeccompAction::ScmpActErrno,
        default_errno_ret: Some(ENOSYS),
        architectures: None,
        arch_map: Some(ARCHITECTURES.map(arch_map).into()),
        flags: None,
        syscalls: Some(rules),
    }
}

/// Returns rules that allow processes and threads but no namespaces, for containers without
/// SYS_ADMIN. A filter cannot inspect clone3's flags, which are in memory, so it is reported as
/// missing and libraries fall back to clone.
fn clone_without_namespaces() -> [Rule; 3] {
    const S390: &[&str] = &["s390", "s390x"];
    let masked = LinuxSeccompOperator::ScmpCmpMaskedEq;
    let clone = |index| when("clone", index, NEW_NAMESPACES, masked);
    let admin = capable("SYS_ADMIN");
    [
        Rule {
            excludes: Some(Condition {
                caps: admin.caps.clone(),
                ..on(S390)
            }),
            ..clone(0)
        },
        // On this architecture, the flags are the second argument.
        Rule {
            includes: Some(on(S390)),
            excludes: Some(admin.clone()),
            ..clone(1)
        },
        Rule {
            action: LinuxSeccompAction::ScmpActErrno,
            errno_ret: Some(ENOSYS),
            excludes: Some(admin),
            ..allow("clone3")
        },
    ]
}

/// Returns one rule for each namespace flag, because a filter cannot negate a masked comparison.
fn clone_with_namespaces(target: &Target<'_>) -> impl Iterator<Item = Rule> {
    let index = usize::from(target.arch == "s390x");
    let flags = (0..u32::BITS).map(|bit| 1_u64 << bit);
    flags
        .filter(|flag| flag & NEW_NAMESPACES != 0)
        .map(move |flag| {
            let arg = LinuxSeccompArgBuilder::default()
                .index(index)
                .value(flag)
                .value_two(flag)
                .op(LinuxSeccompOperator::ScmpCmpMaskedEq);
            refuse(Rule {
                args: Some(vec![arg.build().expect("all fields are set")]),
                excludes: Some(capable("SYS_ADMIN")),
                ..allow("clone")
            })
        })
}

fn refuse(rule: Rule) -> Rule {
    Rule {
        action: LinuxSeccompAction::ScmpActErrno,
        errno_ret: Some(EPERM),
        ..rule
    }
}

fn allow(names: &str) -> Rule {
    Rule {
        names: names.split_whitespace().map(str::to_string).collect(),
        name: None,
        action: LinuxSeccompAction::ScmpActAllow,
        errno_ret: None,
        args: None,
        includes: None,
        excludes: None,
    }
}

/// Builds a rule that allows a call if an argument passes this comparison. A masked argument must
/// be zero.
fn when(name: &str, index: usize, value: u64, operator: LinuxSeccompOperator) -> Rule {
    let mut arg = LinuxSeccompArgBuilder::default()
        .index(index)
        .value(value)
        .op(operator);
    if operator == LinuxSeccompOperator::ScmpCmpMaskedEq {
        arg = arg.value_two(0_u64);
    }
    let arg = arg.build().expect("all parts are there");
    Rule {
        args: Some(vec![arg]),
        ..allow(name)
    }
}

fn capable(capability: &str) -> Condition {
    Condition {
        caps: Some(vec![capability.into()]),
        ..Condition::default()
    }
}

fn on(arches: &[&str]) -> Condition {
    Condition {
        arches: Some(arches.iter().map(ToString::to_string).collect()),
        ..Condition::default()
    }
}

fn arch_map((architecture, others): (Arch, &[Arch])) -> ArchMap {
    ArchMap {
        architecture,
        sub_architectures: Some(others.to_vec()),
    }
}
