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
	// Processes returns the server's processes.
	Processes() []*Process
}

// Processes implements Server.
func (g *Ganesha) Processes() []*Process { return []*Process{g.Process} }

// Processes implements Server.
func (c *Cluster) Processes() []*Process {
	var all []*Process
	for _, n := range c.Nodes {
		all = append(all, n.Process)
	}
	return all
}
