"""One process of a Mesos 1.11.0 cluster, for Python 2.7, using the library that `fetch` installs.

    node.py master DIR [zk://HOST:PORT/PATH]
    node.py agent DIR MASTER_HOST:PORT | zk://HOST:PORT/PATH

Flags are set through the environment, as for Mesos' own binaries (MESOS_..., LIBPROCESS_PORT).
With MESOS_QUORUM, the masters at one ZooKeeper URL share their replicated log."""

import ctypes
import glob
import os
import struct
import sys

role, home = sys.argv[1:3]

# Preload the real libraries, so that the loader prefers them to stubs of the same name.
for name in "apr-1", "aprutil-1", "utf8proc", "svn_subr-1", "svn_delta-1":
    for path in glob.glob("%s/svn/lib%s.so.?" % (home, name)):
        ctypes.CDLL(path)

import mesos.interface
import mesos.scheduler
from mesos.interface import mesos_pb2
from mesos.scheduler import _scheduler

# Remove the variables that only this process needs, so that executors do not inherit them.
for name in "LD_LIBRARY_PATH", "PYTHONPATH":
    os.environ.pop(name, None)
library = ctypes.CDLL(_scheduler.__file__)

STRING = "ERK6OptionINSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEEE"
DETECTOR, CONTENDER = "_ZN5mesos6master8detector", "_ZN5mesos6master9contender"
# C++ keeps pointers to these buffers.
buffers = []


def allocate(content):
    buffers.append(ctypes.create_string_buffer(content))
    return buffers[-1]


def optional_text(text=None):
    """An Option<std::string>: whether it is empty, then the string's address and length."""
    if text is None:
        return allocate(struct.pack("q32x", 1))
    characters = ctypes.addressof(allocate(text))
    return allocate(struct.pack("qQQQ8x", 0, characters, len(text), len(text)))


def pid(text):
    result = allocate(512)
    library._ZN7process4UPIDC1EPKc(result, text)
    return result


def redirect(function, target, register, value):
    """Patches a function to jump to `target`, with a new value for one argument."""
    # mov register, value
    move = {"rdi": b"\x48\xbf", "rsi": b"\x48\xbe"}[register] + struct.pack("Q", value)
    patch(getattr(library, function), getattr(library, target), move)


def patch(function, target, prologue=b""):
    function, target = [ctypes.cast(it, ctypes.c_void_p).value for it in (function, target)]
    # mov rax, target; jmp rax
    jump = prologue + b"\x48\xb8" + struct.pack("Q", target) + b"\xff\xe0"
    if ctypes.CDLL(None).mprotect(ctypes.c_void_p(function & ~4095), ctypes.c_size_t(8192), 7):
        sys.exit("cannot patch the library")
    ctypes.memmove(function, jump, len(jump))


def create(factory, url):
    """Calls MasterDetector::create or MasterContender::create, which return a Try<T*>."""
    result, no_timeout = allocate(256), allocate(struct.pack("qq", 1, 0))
    function = getattr(library, factory + "6create" + STRING + "SC_RKS3_I8DurationE")
    function(result, optional_text(url), optional_text(), no_timeout)
    is_error, pointer = struct.unpack_from("i4xQ", result)
    if is_error:
        sys.exit("invalid ZooKeeper URL: " + url)
    return pointer


# The library always starts a master of its own and appoints it as the leader, with a standalone
# detector and contender. The following functions replace that choice.
def follow(master):
    appoint = DETECTOR + "24StandaloneMasterDetector7appointERK"
    redirect(
        appoint + "6OptionINS_10MasterInfoEE",
        appoint + "N7process4UPIDE",
        "rsi",
        ctypes.addressof(pid("master@" + master)),
    )


def detect_in(url):
    method = "MasterDetector6detectERK6OptionINS_10MasterInfoEE"
    redirect(
        DETECTOR + "24Standalone" + method,
        DETECTOR + "23ZooKeeper" + method,
        "rsi",
        create(DETECTOR + "14MasterDetector", url),
    )


def contend_in(url):
    contender = create(CONTENDER + "15MasterContender", url)
    for method, this in ("10initializeERKNS_10MasterInfoE", "rdi"), ("7contendEv", "rsi"):
        redirect(
            CONTENDER + "25StandaloneMasterContender" + method,
            CONTENDER + "24ZooKeeperMasterContender" + method,
            this,
            contender,
        )


def replicate_in(url, quorum):
    """Replaces the log of one replica by one that finds the other replicas in ZooKeeper."""
    start = "_ZN5mesos3log3LogC1EiRKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE"
    alone = start + "RKSt3setIN7process4UPIDESt4lessISC_ESaISC_EEbRK6OptionIS7_E"
    shared = start + "S9_RK8DurationS9_RK6OptionIN9zookeeper14AuthenticationEEbRKSD_IS7_E"
    # The string follows the first 8 bytes of an Option.
    servers, path = url[len("zk://") :].split("/", 1)
    servers, path = [
        ctypes.byref(optional_text(text), 8) for text in (servers, "/%s/log_replicas" % path)
    ]
    timeout, no_password = allocate(struct.pack("q", 10**10)), allocate(struct.pack("q64x", 1))
    pointer = ctypes.c_void_p

    @ctypes.CFUNCTYPE(None, pointer, ctypes.c_int, pointer, pointer, ctypes.c_bool, pointer)
    def construct(this, _quorum, directory, _pids, initializes, metrics):
        getattr(library, shared)(
            pointer(this),
            quorum,
            pointer(directory),
            servers,
            timeout,
            path,
            no_password,
            initializes,
            pointer(metrics),
        )

    buffers.append(construct)
    patch(getattr(library, alone), construct)


# The endpoints below / are those of this process, not of the driver.
actor = "master" if role == "master" else "slave(1)"
getattr(library, "_ZN7process10initialize" + STRING + "S9_S9_")(
    optional_text(actor), optional_text(), optional_text()
)
address = sys.argv[3] if sys.argv[3:] else ""
if address.startswith("zk://"):
    detect_in(address)
    if role == "master":
        contend_in(address)
        if "MESOS_QUORUM" in os.environ:
            replicate_in(address, int(os.environ["MESOS_QUORUM"]))
elif address:
    follow(address)
if role == "master":
    os.environ["MESOS_NUM_SLAVES"] = "0"
driver = mesos.scheduler.MesosSchedulerDriver(
    mesos.interface.Scheduler(), mesos_pb2.FrameworkInfo(user="", name=role), "local"
)

# Exit when the actor terminates, as mesos-agent does after a shutdown. A negative duration is
# unlimited.
own = pid("%s@%s:%s" % (actor, os.environ["LIBPROCESS_IP"], os.environ["LIBPROCESS_PORT"]))
library._ZN7process4waitERKNS_4UPIDERK8Duration(own, allocate(struct.pack("q", -(10**9))))
os._exit(0)
