package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/wire/exportfs"
)

// Spec is the declarative part of the cluster state. "holdfast config apply" reads it and "holdfast
// export-config" prints it as YAML; the cluster stores it and the API returns it as JSON.
type Spec struct {
	// Cluster is the cluster's name, which guards against applying a file to the wrong cluster. It
	// is optional in a file.
	Cluster string `yaml:"cluster" json:"cluster,omitempty"`
	// Nodes holds attributes of nodes that have joined. Nodes that are not listed keep their
	// attributes.
	Nodes   []NodeSpec   `yaml:"nodes" json:"nodes,omitempty"`
	Volumes []VolumeSpec `yaml:"volumes" json:"volumes"`
	// Groups are failover groups: storage and services that are not volumes.
	Groups []GroupSpec `yaml:"groups" json:"groups,omitempty"`
	// Notify lists the channels to which alerts are sent.
	Notify []Channel `yaml:"notify" json:"notify,omitempty"`
}

// NodeSpec holds the administrator's settings for a node that has joined.
type NodeSpec struct {
	Name string `yaml:"name" json:"name"`
	// Zone is the node's failure domain, such as a rack or a building. A volume's replicas are
	// spread across zones.
	Zone string `yaml:"zone" json:"zone,omitempty"`
	// SecondPeer is the node's address on a second network, as HOST or HOST:PORT. Other nodes use
	// it while they cannot reach the node's peer address. The default port is that of the peer
	// address.
	SecondPeer string `yaml:"second_peer" json:"second_peer,omitempty"`
	// Fence powers off the node if it stops responding while it holds a failover group.
	Fence Fence `yaml:"fence" json:"fence,omitzero"`
}

// VolumeSpec is a replicated volume: a virtual NFS server with exports. NewVolume returns one with
// default settings, and keys that are missing from JSON also get their defaults.
type VolumeSpec struct {
	Name string `yaml:"name" json:"name"`
	// Group, if set, is the failover group whose storage holds the volume. The volume then has one
	// copy and is served by the node that runs the group.
	Group string `yaml:"group" json:"group,omitempty"`
	// Disk, if set, names the disk that holds the volume on each node. The default is the data
	// directory. It cannot be changed.
	Disk string `yaml:"disk" json:"disk,omitempty"`
	// Adopt is a directory whose files `holdfast switch` turns into the volume. Clients find them
	// at the same path. It has no effect once the volume exists.
	Adopt string `yaml:"adopt" json:"adopt,omitempty"`
	// Copies is the number of data nodes that hold the volume, if that many exist: 1, 2, 3 or 5.
	Copies int `yaml:"copies" json:"copies"`
	// Nodes, if set, pins the volume to these data nodes. Its length equals Copies.
	Nodes   []string `yaml:"nodes" json:"nodes,omitempty"`
	Address Address  `yaml:"address" json:"address"`
	// Listen is the IP address and port on which NFS is served. The default is port 2049 on the
	// volume's address.
	Listen string `yaml:"listen" json:"listen"`
	// NodePort, if nonzero, is a port on which every node serves the volume on its own addresses by
	// forwarding to the leader.
	NodePort uint16 `yaml:"node_port" json:"node_port,omitempty"`
	// Size is the number of bytes that clients may store. 0 means that only the disks limit it.
	Size Size `yaml:"size" json:"size"`
	// Reserve is the number of bytes that every replica keeps free on its disk. While less than
	// this is free, writes that need space are rejected.
	Reserve Size `yaml:"reserve" json:"reserve"`
	// ScrubRate is the number of bytes per second at which each replica reads and verifies its data
	// in the background. 0 turns that off.
	ScrubRate Size `yaml:"scrub_rate" json:"scrub_rate"`
	// RebuildRate limits the bytes per second that a replica receives while it is being rebuilt, or
	// reads during a check. 0 means no limit.
	RebuildRate Size `yaml:"rebuild_rate" json:"rebuild_rate,omitempty"`
	// ClientState limits the memory, in bytes, that NFSv4 client state may use on each node:
	// sessions, opens, locks and cached replies. 0 means DefaultClientState.
	ClientState Size `yaml:"client_state" json:"client_state,omitempty"`
	// Durability says where a majority of the copies must have a change before it is acknowledged:
	// disk or memory. Empty means disk.
	Durability string `yaml:"durability" json:"durability,omitempty"`
	// Delegations selects the delegations that NFSv4 clients get: read or none. Empty means
	// none.
	Delegations string `yaml:"delegations" json:"delegations,omitempty"`
	// NFS4Root, if set, is the path of the export that NFSv4 clients see as /, like fsid=0 in
	// exports(5). NFSv3 clients mount full paths regardless.
	NFS4Root string `yaml:"nfs4_root" json:"nfs4_root,omitempty"`
	// Hostnames lists the DNS names by which clients mount the volume, for its TLS certificate.
	Hostnames []string `yaml:"hostnames" json:"hostnames,omitempty"`
	// Principals maps Kerberos principals to users, each as PATTERN=USER; see
	// exportfs.ParsePrincipal.
	Principals []string `yaml:"principals" json:"principals,omitempty"`
	// OwnerDomain is the domain of the owners' names that NFSv4 clients with Kerberos get. The
	// default is the realm in lower case, and "none" gives them numbers.
	OwnerDomain string `yaml:"owner_domain" json:"owner_domain,omitempty"`
	// MustAnswer lists addresses in the clients' network, such as a gateway, that the leader must
	// be able to reach. If the leader cannot reach them but another node can, that node takes over.
	MustAnswer []string `yaml:"must_answer" json:"must_answer,omitempty"`
	// Prefer names the nodes that should lead the volume, best first.
	Prefer   []string `yaml:"prefer" json:"prefer,omitempty"`
	Failback Failback `yaml:"failback" json:"failback"`
	Exports  []Export `yaml:"exports" json:"exports"`
	Backups  []Backup `yaml:"backups" json:"backups,omitempty"`
	Mirrors  []Mirror `yaml:"mirrors" json:"mirrors,omitempty"`
}

// Values of VolumeSpec.Durability.
const (
	DurabilityDisk   = "disk"
	DurabilityMemory = "memory"
)

// MemoryRisk says what DurabilityMemory puts at risk.
const MemoryRisk = "the last moments of acknowledged writes can be lost if most copies lose power at once"

// Values of VolumeSpec.Delegations.
const (
	DelegationsRead = "read"
	DelegationsNone = "none"
)

// Failback policies.
const (
	// FailbackManual leaves a volume where it is until an administrator moves it.
	FailbackManual = "manual"
	// FailbackAuto moves a volume to a more preferred node once that node has been stable for
	// Failback.After.
	FailbackAuto = "auto"
)

// Failback specifies whether a volume returns to its preferred node automatically.
type Failback struct {
	Policy string `yaml:"policy" json:"policy"`
	// After is how long a preferred node must have been stable.
	After Duration `yaml:"after" json:"after"`
}

// The kinds of address.
const (
	// AddressIP is an IP address that the leader holds.
	AddressIP = "ip"
	// AddressAgent is an IP address that the leader holds and a resource agent publishes.
	AddressAgent = "agent"
	// AddressListen means that the leader only binds the listen address and no IP address moves. It
	// is meant for running several nodes on one machine.
	AddressListen = "listen"
)

// Address specifies how clients find the leader.
type Address struct {
	// Kind is required: "ip" for an address that moves with the leader, "agent" for one that also
	// needs a resource agent to move, or "listen" for none.
	Kind string `yaml:"kind" json:"kind"`
	// IP is the address with its prefix length.
	IP Prefix `yaml:"ip" json:"ip,omitzero"`
	// Device is the network interface that gets the address. The default is the interface in the
	// address's network.
	Device string `yaml:"device" json:"device,omitempty"`
	// Lifetime is how long the kernel keeps the IP address unless it is renewed.
	Lifetime Duration `yaml:"lifetime" json:"lifetime,omitzero"`
	// Also lists additional addresses of the volume, for example in another network.
	Also []ExtraAddress `yaml:"also" json:"also,omitempty"`
	// Agent is a resource agent, as PROVIDER:TYPE, that directs clients to the leader. With holds
	// its parameters, each as name=value. With kind "listen", the agent publishes the leader's own
	// address, for example in DNS.
	Agent string   `yaml:"agent" json:"agent,omitempty"`
	With  []string `yaml:"with" json:"with,omitempty"`
}

// ExtraAddress is an additional IP address of a volume. In a file, it may be abbreviated to the IP
// alone.
type ExtraAddress struct {
	IP     Prefix `yaml:"ip" json:"ip,omitzero"`
	Device string `yaml:"device" json:"device,omitempty"`
}

// Export is a directory that clients can mount.
type Export struct {
	Path    string   `yaml:"path" json:"path"`
	Clients []Client `yaml:"clients" json:"clients"`
	// Owner, Group and Mode are applied to the directory when it is created.
	Owner uint32 `yaml:"uid" json:"uid"`
	Group uint32 `yaml:"gid" json:"gid"`
	Mode  Mode   `yaml:"mode" json:"mode"`

	Quota     Quota            `yaml:"quota" json:"quota,omitzero"`
	Snapshots SnapshotSchedule `yaml:"snapshots" json:"snapshots,omitzero"`

	// Claim is set if a provisioner manages the export.
	Claim Claim `yaml:"claim" json:"claim,omitzero"`
}

// Client is an entry in an export's client list.
type Client struct {
	// Match selects the clients: an address, a network, a host name, a host name pattern, or * for
	// all clients.
	Match string `yaml:"match" json:"match"`
	// Options are the export options; see exports(5).
	Options []string `yaml:"options" json:"options,omitempty"`
}

// Defaults for settings that a specification omits.
const (
	DefaultNFSPort   = 2049
	defaultListen    = "0.0.0.0:2049"
	defaultCopies    = 3
	defaultLifetime  = 3 * time.Second
	defaultReserve   = 1 << 30
	defaultScrubRate = 20 << 20
	// minRate is the least ScrubRate and RebuildRate other than 0.
	minRate Size = 1 << 20
	// DefaultClientState is the default of VolumeSpec.ClientState.
	DefaultClientState   Size = 512 << 20
	minClientState       Size = 16 << 20
	defaultDirMode            = 0o755
	defaultFailbackAfter      = 5 * time.Minute
)

// NewVolume returns a volume with default settings, except for Listen, which depends on the
// address; see Complete.
func NewVolume(name string) VolumeSpec {
	v := VolumeSpec{Copies: defaultCopies}
	v.setDefaults()
	v.Name = name
	return v
}

// NewExport returns an export with default settings and no clients.
func NewExport(path string) Export {
	e := Export{Path: path}
	e.setDefaults()
	return e
}

// Complete sets zero fields to their defaults so that equivalent volumes compare equal. It skips
// fields in which zero is meaningful.
func (v *VolumeSpec) Complete() {
	if v.Copies == 0 {
		v.Copies = v.impliedCopies()
	}
	if v.Listen == "" {
		v.Listen = v.defaultListen()
	}
	switch {
	case v.Address.fixed():
		v.Address.Lifetime = 0
	case v.Address.Lifetime == 0:
		v.Address.Lifetime = Duration(defaultLifetime)
	}
	if v.Failback.Policy == "" {
		v.Failback.Policy = FailbackManual
	}
	if v.Failback.After == 0 {
		v.Failback.After = Duration(defaultFailbackAfter)
	}
}

// impliedCopies returns the default number of copies.
func (v *VolumeSpec) impliedCopies() int {
	if v.Group != "" {
		return 1
	}
	return cmp.Or(len(v.Nodes), defaultCopies)
}

// defaultListen returns the volume's address with the NFS port, or the wildcard address if the
// volume has no address.
func (v *VolumeSpec) defaultListen() string {
	if ip := netip.Prefix(v.Address.IP); v.Address.Floats() && ip.IsValid() {
		return netip.AddrPortFrom(ip.Addr(), DefaultNFSPort).String()
	}
	return defaultListen
}

// The decoder calls setDefaults before it reads keys.

func (s *Spec) setDefaults() { s.Volumes = []VolumeSpec{} }

func (v *VolumeSpec) setDefaults() {
	v.Reserve, v.ScrubRate, v.Exports = defaultReserve, defaultScrubRate, []Export{}
	v.Address.setDefaults()
	v.Failback.setDefaults()
}

func (f *Failback) setDefaults() {
	f.Policy, f.After = FailbackManual, Duration(defaultFailbackAfter)
}

func (a *Address) setDefaults() { a.Lifetime = Duration(defaultLifetime) }

func (e *Export) setDefaults() { e.Mode = defaultDirMode }

// UnmarshalJSON sets omitted fields to their defaults.
func (v *VolumeSpec) UnmarshalJSON(text []byte) error {
	type plain VolumeSpec
	v.setDefaults()
	if err := json.Unmarshal(text, (*plain)(v)); err != nil {
		return err
	}
	v.Complete()
	return nil
}

// UnmarshalJSON sets omitted fields to their defaults.
func (f *Failback) UnmarshalJSON(text []byte) error {
	type plain Failback
	f.setDefaults()
	return json.Unmarshal(text, (*plain)(f))
}

// UnmarshalJSON sets omitted fields to their defaults.
func (a *Address) UnmarshalJSON(text []byte) error {
	type plain Address
	a.setDefaults()
	return json.Unmarshal(text, (*plain)(a))
}

// UnmarshalJSON sets omitted fields to their defaults.
func (e *Export) UnmarshalJSON(text []byte) error {
	type plain Export
	e.setDefaults()
	return json.Unmarshal(text, (*plain)(e))
}

// Clone returns a copy that shares nothing with s.
func (s *Spec) Clone() *Spec {
	c := *s
	c.Nodes, c.Volumes = slices.Clone(s.Nodes), slices.Clone(s.Volumes)
	for i := range c.Volumes {
		c.Volumes[i] = s.Volumes[i].Clone()
	}
	c.Groups = slices.Clone(s.Groups)
	for i := range c.Groups {
		c.Groups[i] = s.Groups[i].Clone()
	}
	c.Notify = slices.Clone(s.Notify)
	for i := range c.Notify {
		c.Notify[i] = s.Notify[i].Clone()
	}
	return &c
}

// Clone returns a copy that shares nothing with v.
func (v *VolumeSpec) Clone() VolumeSpec {
	c := *v
	c.Hostnames, c.Principals = slices.Clone(v.Hostnames), slices.Clone(v.Principals)
	c.Nodes, c.Prefer, c.MustAnswer, c.Exports = slices.Clone(v.Nodes), slices.Clone(v.Prefer), slices.Clone(v.MustAnswer), slices.Clone(v.Exports)
	c.cloneOffsite()
	c.Address.Also, c.Address.With = slices.Clone(v.Address.Also), slices.Clone(v.Address.With)
	for i := range c.Exports {
		c.Exports[i] = v.Exports[i].Clone()
	}
	return c
}

// Clone returns a copy that shares nothing with e.
func (e *Export) Clone() Export {
	c := *e
	c.Clients, c.Quota.Users, c.Quota.Groups = slices.Clone(e.Clients), slices.Clone(e.Quota.Users), slices.Clone(e.Quota.Groups)
	for i := range c.Clients {
		c.Clients[i].Options = slices.Clone(e.Clients[i].Options)
	}
	return c
}

// Volume returns the volume with the given name, or nil.
func (s *Spec) Volume(name string) *VolumeSpec {
	if i := slices.IndexFunc(s.Volumes, func(v VolumeSpec) bool { return v.Name == name }); i >= 0 {
		return &s.Volumes[i]
	}
	return nil
}

// Export returns the export with the given path, or nil.
func (v *VolumeSpec) Export(path string) *Export {
	for i := range v.Exports {
		if v.Exports[i].Path == path {
			return &v.Exports[i]
		}
	}
	return nil
}

// ExportPaths returns the paths of the exports.
func (v *VolumeSpec) ExportPaths() []string { return pathsOf(v.Exports) }

func pathsOf(exports []Export) []string {
	paths := make([]string, len(exports))
	for i := range exports {
		paths[i] = exports[i].Path
	}
	return paths
}

// HasNestedExports reports whether any export is inside another.
func (v *VolumeSpec) HasNestedExports() bool {
	paths := v.ExportPaths()
	slices.Sort(paths)
	return slices.ContainsFunc(paths, func(p string) bool { return enclosingExport(paths, p) != "" })
}

// enclosingExport returns the innermost of the sorted paths that strictly contains dir, or "".
func enclosingExport(paths []string, dir string) string {
	for parent := path.Dir(dir); parent != dir; dir, parent = parent, path.Dir(parent) {
		if _, ok := slices.BinarySearch(paths, parent); ok {
			return parent
		}
	}
	return ""
}

// DropIgnoredOptions removes options that have no effect from the client lists, and returns a note
// for each one that is worth mentioning.
func (s *Spec) DropIgnoredOptions() []string {
	var all []string
	for i := range s.Volumes {
		for _, e := range s.Volumes[i].Exports {
			for j := range e.Clients {
				c, notes := &e.Clients[j], []string(nil)
				c.Options, notes = exportfs.DropIgnored(c.Options)
				for _, note := range notes {
					all = append(all, fmt.Sprintf("%s, %s: %s", e.Path, c.Match, note))
				}
			}
		}
	}
	return all
}

// Table returns the volume's exports in the form that package export uses.
func (v *VolumeSpec) Table() ([]exportfs.Export, error) {
	table, err := exportTable(v.Exports)
	if err != nil {
		return nil, fmt.Errorf("volume %s: %w", v.Name, err)
	}
	for i := range table {
		table[i].NFS4Root = table[i].Path == v.NFS4Root
	}
	return table, nil
}

func exportTable(exports []Export) ([]exportfs.Export, error) {
	out := make([]exportfs.Export, len(exports))
	for i := range exports {
		e := &exports[i]
		out[i] = exportfs.Export{Path: e.Path, UID: e.Owner, GID: e.Group, Mode: uint32(e.Mode), Quota: e.Quota.Limits()}
		if i > 0 && slices.EqualFunc(e.Clients, exports[i-1].Clients, Client.equal) {
			out[i].Clients = out[i-1].Clients
			continue
		}
		for _, c := range e.Clients {
			match, err := exportfs.ParseMatch(c.Match)
			if errors.As(err, &exportfs.NoClientError{}) {
				continue // an earlier release accepted this entry; skip it here and let the status report it
			}
			if err != nil {
				return nil, fmt.Errorf("export %s: %w", strconv.Quote(e.Path), err)
			}
			options, err := exportfs.ParseOptions(c.Options)
			if err != nil {
				return nil, fmt.Errorf("export %s: clients %s: %w", strconv.Quote(e.Path), c.Match, err)
			}
			out[i].Clients = append(out[i].Clients, exportfs.Client{Match: match, Options: options})
		}
	}
	return out, exportfs.Check(out)
}

func (c Client) equal(o Client) bool { return c.Match == o.Match && slices.Equal(c.Options, o.Options) }

// KerberosExport returns the path of an export that accepts Kerberos, or "" if there is none.
func (v *VolumeSpec) KerberosExport() string {
	kerberos := func(option string) bool { return strings.HasPrefix(option, "sec=") && strings.Contains(option, "krb5") }
	for i := range v.Exports {
		for _, c := range v.Exports[i].Clients {
			if slices.ContainsFunc(c.Options, kerberos) {
				return v.Exports[i].Path
			}
		}
	}
	return ""
}

// DurabilityMode returns Durability, or its default.
func (v *VolumeSpec) DurabilityMode() string { return cmp.Or(v.Durability, DurabilityDisk) }

// DelegationMode returns Delegations, or its default.
func (v *VolumeSpec) DelegationMode() string { return cmp.Or(v.Delegations, DelegationsNone) }

// Delegates reports whether clients get delegations.
func (v *VolumeSpec) Delegates() bool { return v.Delegations == DelegationsRead }

// ClientMemory returns ClientState, or its default.
func (v *VolumeSpec) ClientMemory() Size { return cmp.Or(v.ClientState, DefaultClientState) }

// NFS4Path returns the path by which NFSv4 clients mount a directory of the volume, or "" if the
// directory is outside NFS4Root.
func (v *VolumeSpec) NFS4Path(dir string) string {
	switch {
	case v.NFS4Root == "" || v.NFS4Root == "/":
		return dir
	case dir == v.NFS4Root:
		return "/"
	case exportfs.IsBelow(dir, v.NFS4Root):
		return dir[len(v.NFS4Root):]
	}
	return ""
}

// MinReserve is the smallest VolumeSpec.Reserve.
const MinReserve Size = 64 << 20
