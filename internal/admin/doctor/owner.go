package doctor

import (
	"net/netip"
	"strings"
)

// PortOwner returns the name of the program that is listening on the given address and port, or ""
// if there is none. A listener on the wildcard address also counts. If the owner cannot be
// identified, the result is "the kernel or a process that cannot be seen".
func PortOwner(at netip.AddrPort) string {
	h := realHost()
	for _, l := range h.listeners() {
		if !l.clashes(requiredPort{addr: at.Addr().Unmap(), port: at.Port()}) {
			continue
		}
		if l.owner != "" {
			return l.owner
		}
		if threads := h.read("/proc/fs/nfsd/threads"); at.Port() == nfsPort && threads != "" && !strings.HasPrefix(threads, "0") {
			return "the kernel's NFS server"
		}
		return "the kernel or a process that cannot be seen"
	}
	return ""
}

// nfsPort is the standard NFS port.
const nfsPort = 2049
