package doctor

import (
	"net/netip"
	"strings"
)

// PortOwner returns the name of the program that is listening on the given address and port, or ""
// if there is none. A listener on the wildcard address also counts. If the owner cannot be
// identified, the result is "the kernel or a process that cannot be seen".
func PortOwner(endpoint netip.AddrPort) string {
	machine := realHost()
	for _, socket := range machine.listeners() {
		if !socket.clashes(requiredPort{addr: endpoint.Addr().Unmap(), port: endpoint.Port()}) {
			continue
		}
		if socket.owner != "" {
			return socket.owner
		}

		// No visible process has the socket, so it may belong to the threads of the kernel's
		// server.
		threads := machine.read("/proc/fs/nfsd/threads")
		nfsdRunning := threads != "" && !strings.HasPrefix(threads, "0")
		if endpoint.Port() == nfsPort && nfsdRunning {
			return "the kernel's NFS server"
		}
		return "the kernel or a process that cannot be seen"
	}
	return ""
}

// nfsPort is the standard NFS port.
const nfsPort = 2049
