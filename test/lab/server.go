package lab

// Export tells a client where to mount a server's export.
type Export struct {
	Addr string // IPv4 address
	Path string // exported path
	Port int    // NFS port
	// MountPort is the port of the MOUNT protocol, for version 3.
	MountPort int
}

// Server exports one file system.
type Server interface {
	// Export returns the location to mount.
	Export() Export
}
