"""One process of a Mesos 1.11.0 cluster, for Python 2.7, with the library that `fetch` has brought.

    node.py master DIR
    node.py agent DIR MASTER_HOST:PORT

Flags are variables, as mesos-master and mesos-agent read them (MESOS_..., LIBPROCESS_PORT)."""
import ctypes
import glob
import os
import signal
import struct
import sys

role, home = sys.argv[1:3]

# Preload the real libraries, so that the loader prefers them to stubs of the same name.
for name in 'apr-1', 'aprutil-1', 'utf8proc', 'svn_subr-1', 'svn_delta-1':
    for path in glob.glob('%s/svn/lib%s.so.?' % (home, name)):
        ctypes.CDLL(path)

import mesos.interface
import mesos.scheduler
from mesos.interface import mesos_pb2
from mesos.scheduler import _scheduler

# Executors must not inherit what only this process needs.
for name in 'LD_LIBRARY_PATH', 'PYTHONPATH':
    os.environ.pop(name, None)
library = ctypes.CDLL(_scheduler.__file__)


def optional_text(text=None):
    """An Option<std::string>: whether it is empty, then the string with its text inside."""
    if text is None:
        return ctypes.create_string_buffer(struct.pack('q', 1), 40)
    option = ctypes.create_string_buffer(40)
    inside = ctypes.addressof(option) + 24
    option[:] = struct.pack('qQQ16s', 0, inside, len(text), text)
    return option


def follow(master):
    """Makes the agent follow the master of another process.

    The library always starts a master of its own and appoints it as the leader. So where it does,
    StandaloneMasterDetector::appoint(Option<MasterInfo>), a jump leads to appoint(UPID), with the
    address of the other one."""
    address = ctypes.create_string_buffer(512)
    library._ZN7process4UPIDC1EPKc(address, 'master@' + master)
    function = '_ZN5mesos6master8detector24StandaloneMasterDetector7appointERK'
    of_info, of_address = [
        ctypes.cast(getattr(library, function + argument), ctypes.c_void_p).value
        for argument in ('6OptionINS_10MasterInfoEE', 'N7process4UPIDE')]
    # mov rsi, address; mov rax, of_address; jmp rax
    jump = b'\x48\xbe' + struct.pack('Q', ctypes.addressof(address))
    jump += b'\x48\xb8' + struct.pack('Q', of_address) + b'\xff\xe0'
    page = ctypes.c_void_p(of_info & ~4095)
    if ctypes.CDLL(None).mprotect(page, ctypes.c_size_t(8192), 7):
        sys.exit('the code of the library cannot be changed')
    ctypes.memmove(of_info, jump, len(jump))
    return address


# The endpoints below / are those of this process, not of the driver.
library._ZN7process10initializeERK6OptionINSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEEES9_S9_(
    optional_text('master' if role == 'master' else 'slave(1)'), optional_text(), optional_text())
if role == 'master':
    os.environ['MESOS_NUM_SLAVES'] = '0'
else:
    leader = follow(sys.argv[3])
driver = mesos.scheduler.MesosSchedulerDriver(
    mesos.interface.Scheduler(), mesos_pb2.FrameworkInfo(user='', name=role), 'local')
while True:
    signal.pause()
