package work

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// MountArgs describes an NFS mount. It is passed directly to mount(2), so it includes the addresses
// that mount.nfs would look up.
type MountArgs struct {
	Server  string // IP address of the server
	Path    string // exported path
	Dir     string // mount point, created if missing
	Version string // "3", "4.0", "4.1" or "4.2"
	Port    int    // NFS port; if 0, NFSv3 asks the server's port mapper and other versions use 2049
	// MountPort is the port of the MOUNT protocol, for version 3; if 0, the port mapper is asked.
	MountPort int
	Options   string // extra comma-separated options; for NFSv3 they follow "nolock"
}

// data returns the file system type and option string for mount(2).
func (a MountArgs) data() (fsType, data string, err error) {
	server, err := netip.ParseAddr(a.Server)
	if err != nil {
		return "", "", err
	}

	proto := "tcp"
	if server.Is6() {
		proto = "tcp6"
	}
	opts := []string{"vers=" + a.Version, "proto=" + proto, "addr=" + a.Server}
	if a.Port != 0 {
		opts = append(opts, fmt.Sprintf("port=%d", a.Port))
	}

	if a.Version == "3" {
		fsType = "nfs"
		opts = append(opts, "nolock", "mountproto="+proto, "mountvers=3", "mountaddr="+a.Server)
		if a.MountPort != 0 {
			opts = append(opts, fmt.Sprintf("mountport=%d", a.MountPort))
		}
	} else {
		fsType = "nfs4"
		client, err := localAddr(server.Is6())
		if err != nil {
			return "", "", err
		}
		opts = append(opts, "clientaddr="+client)
	}

	if a.Options != "" {
		opts = append(opts, a.Options)
	}
	return fsType, strings.Join(opts, ","), nil
}

// localAddr returns the guest's address.
func localAddr(ipv6 bool) (string, error) {
	link, err := net.InterfaceByName("vec0")
	if err != nil {
		return "", err
	}
	addrs, err := link.Addrs()
	if err != nil {
		return "", err
	}

	for _, addr := range addrs {
		prefix, ok := addr.(*net.IPNet)
		if !ok || !prefix.IP.IsGlobalUnicast() {
			continue
		}
		if isIPv6 := prefix.IP.To4() == nil; isIPv6 == ipv6 {
			return prefix.IP.String(), nil
		}
	}
	return "", fmt.Errorf("vec0 has no such address (IPv6: %v)", ipv6)
}

func mount(_ context.Context, args MountArgs, _ func(any)) (any, error) {
	if err := os.MkdirAll(args.Dir, 0o755); err != nil {
		return nil, err
	}
	fsType, data, err := args.data()
	if err != nil {
		return nil, err
	}

	source := args.Server + ":" + args.Path
	if strings.Contains(args.Server, ":") {
		source = "[" + args.Server + "]:" + args.Path
	}
	if err := unix.Mount(source, args.Dir, fsType, 0, data); err != nil {
		return nil, fmt.Errorf("mount %s of type %s with %s: %w", source, fsType, data, err)
	}
	return nil, nil
}

// SyscallMountArgs are the arguments of mount(2), to which nothing is added.
type SyscallMountArgs struct{ Source, Dir, Type, Data string }

func mountSyscall(_ context.Context, args SyscallMountArgs, _ func(any)) (any, error) {
	if err := unix.Mount(args.Source, args.Dir, args.Type, 0, args.Data); err != nil {
		return nil, fmt.Errorf("mount %+v: %w", args, err)
	}
	return nil, nil
}

// UnmountArgs names a mount point. Force also aborts requests that are waiting for the server.
type UnmountArgs struct {
	Dir   string
	Force bool
}

func unmount(_ context.Context, args UnmountArgs, _ func(any)) (any, error) {
	flags := 0
	if args.Force {
		flags = unix.MNT_FORCE | unix.MNT_DETACH
	}
	if err := unix.Unmount(args.Dir, flags); err != nil {
		return nil, fmt.Errorf("unmount %s: %w", args.Dir, err)
	}
	return nil, nil
}
