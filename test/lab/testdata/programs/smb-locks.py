#!/usr/bin/python3
"""Shows what SMB and NFS clients of the same files see of each other. See TestSambaGuide.

"hold" takes locks and keeps them. "probe" prints what other programs can do meanwhile.

/mnt/nfs is the export. /mnt/office is the page's share, and /mnt/cached is that share with oplocks.
Both use the kernel's SMB client, which caches as Windows does. Share modes need Samba's library.
"""

import errno
import fcntl
import os
import signal
import sys
from pathlib import Path

from samba import NTSTATUSError, credentials, ntstatus
from samba.dcerpc import security
from samba.samba3 import libsmb_samba_internal, param


def connect():
    settings = param.get_context()
    settings.load("/dev/null")
    user = credentials.Credentials()
    user.guess(settings)
    user.parse_string("alice%secret")
    return libsmb_samba_internal.Conn("files", "office", settings, user)


def open_file(path):
    return os.open("/mnt/" + path, os.O_RDWR)


def lock(path, start=0):
    fcntl.lockf(open_file(path), fcntl.LOCK_EX | fcntl.LOCK_NB, 10, start)


def write(path):
    file = open_file(path)
    os.write(file, b"new")
    os.close(file)


def open_exclusively(connection, name):
    connection.create(name, DesiredAccess=security.SEC_FILE_WRITE_DATA, ShareAccess=0)


def hold():
    for name in "nfs-lock", "smb-lock", "cached-lock", "nfs-open", "smb-open":
        Path("/mnt/nfs", name).write_bytes(bytes(20))

    lock("nfs/nfs-lock")
    lock("office/smb-lock")
    lock("cached/cached-lock")
    open_file("nfs/nfs-open")
    connection = connect()
    open_exclusively(connection, "smb-open")

    print("holding", flush=True)
    signal.pause()


def outcome(action, *arguments):
    try:
        action(*arguments)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EAGAIN):
            raise
        return "refused"
    except NTSTATUSError as error:
        conflicts = ntstatus.NT_STATUS_SHARING_VIOLATION, ntstatus.NT_STATUS_FILE_LOCK_CONFLICT
        if error.args[0] not in conflicts:
            raise
        return "refused"
    return "allowed"


def read_after_change(share, access=os.O_RDONLY):
    """Returns what a second open reads from a file that is still open, after a change over NFS."""
    name = f"{share}-{access}-{os.getpid()}"
    Path("/mnt/nfs", name).write_text("old")

    # If both opens had the same flags, Linux would not send the second one.
    os.read(os.open(f"/mnt/{share}/{name}", access | os.O_NONBLOCK), 3)
    write("nfs/" + name)
    return Path("/mnt", share, name).read_text()


def probe():
    connection = connect()
    print("SMB lock, NFS lock:", outcome(lock, "nfs/smb-lock"))
    print("SMB lock, NFS lock beside it:", outcome(lock, "nfs/smb-lock", 10))
    print("SMB lock, NFS write:", outcome(write, "nfs/smb-lock"))
    print("NFS lock, SMB lock:", outcome(lock, "office/nfs-lock"))
    print("NFS lock, SMB lock beside it:", outcome(lock, "office/nfs-lock", 10))
    print("NFS lock, SMB read:", outcome(connection.loadfile, "nfs-lock"))
    print("NFS lock, SMB write:", outcome(write, "office/nfs-lock"))
    print("share mode, SMB read:", outcome(connection.loadfile, "smb-open"))
    print("share mode, NFS write:", outcome(write, "nfs/smb-open"))
    print("NFS open, share mode:", outcome(open_exclusively, connection, "nfs-open"))
    print("NFS write, SMB read:", read_after_change("office"))
    print("NFS write, read by an SMB writer:", read_after_change("office", os.O_RDWR))
    print("with oplocks, NFS write, SMB read:", read_after_change("cached"))
    print("with oplocks, SMB lock, NFS lock:", outcome(lock, "nfs/cached-lock"))


{"hold": hold, "probe": probe}[sys.argv[1]]()
