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

	"holdfast/internal/base/lists"
	"holdfast/internal/wire/exportfs"
)

// Spec is the declarative part of the cluster state. "holdfast config apply" reads it and "holdfast
// config show" prints it as YAML; the cluster stores it and the API returns it as JSON.
type Spec struct {
	// Cluster is the cluster's name, which guards against applying a file to the wrong cluster.
	Cluster string `json:"cluster,omitempty" check:"name"`
	// Tick is the shortest interval between heartbeats, normally 20ms. A failover takes about
	// ten ticks. The nodes lengthen the interval by themselves while they or their links are slow.
	Tick Duration `json:"tick,omitempty" min:"1ms" max:"10s" zero:"that it stays as it is" since:"18"`
	// TimeZone is the time zone of snapshot schedules and backup jobs, such as Europe/Berlin. A new
	// cluster has that of its first machine. If it has never been set, it is UTC.
	TimeZone string `json:"time_zone,omitempty" check:"timezone" since:"19"`
	// Nodes are the settings of nodes that have joined. Nodes that are not listed keep theirs.
	Nodes []NodeSpec `json:"nodes,omitempty"`
	// Volumes are the file systems that clients mount.
	Volumes []VolumeSpec `json:"volumes" required:"true" warn:"removal: the volume's data will be deleted"`
	// Groups are the failover groups: storage and services that are not volumes.
	Groups []GroupSpec `json:"groups,omitempty" max:"64" warn:"removal: the group's resources will be stopped"`
	// Notify is the list of channels to which alerts are sent.
	Notify []Channel `json:"notify,omitempty" max:"8" warn:"removal: alerts will no longer be sent there"`
}

// NodeSpec holds the administrator's settings for a node that has joined.
type NodeSpec struct {
	// Name is the name with which the node joined.
	Name string `json:"name" required:"true" check:"name"`
	// Zone is the node's failure domain, such as a rack or a building. A volume's copies are
	// spread across zones.
	Zone string `json:"zone,omitempty" check:"name" flag:"zone name"`
	// SecondPeer is the node's address on a second network. Other nodes use it while they cannot
	// reach the node's peer address. The default port is that of the peer address.
	SecondPeer string `json:"second_peer,omitempty" check:"peer" zero:"that it has no second address" flag:"second-peer HOST[:PORT]"`
	// Fence is the device that powers off the node if it stops responding while it holds a
	// failover group.
	Fence Fence `json:"fence,omitzero" flow:"true" warn:"removal: the node can no longer be fenced if it stops responding while it holds a failover group"`
}

// VolumeSpec is a replicated volume: a virtual NFS server with exports. NewVolume returns one with
// default settings, and keys that are missing from JSON also get their defaults.
type VolumeSpec struct {
	// Name is the name by which commands refer to the volume.
	Name string `json:"name" required:"true" check:"name" topic:"Identity"`
	// Group is the failover group whose storage, such as DRBD or a shared disk, holds the volume.
	// The volume then has one copy and is served by the node that runs the group.
	Group string `json:"group,omitempty" check:"name" flag:"group group" topic:"Space"`
	// Disk is the named disk that holds the volume on each node. The default is the data
	// directory. After a change, the copies move there one at a time.
	Disk string `json:"disk,omitempty" check:"name" flag:"disk name" warn:"change: each node copies the whole volume to the other disk, which slows its clients meanwhile" topic:"Space" common:"true"`
	// Encryption says whether a copy needs encrypted storage. With required, a node gets a new copy
	// only if its data directory and the volume's disk are known to be encrypted.
	Encryption string `json:"encryption,omitempty" default:"optional" enum:"optional,required" flag:"encryption need" warn:"=optional: copies may be placed on disks that are not encrypted" topic:"Copies"`
	// Adopt is a directory whose files `holdfast switch` turns into the volume. Clients find them
	// at the same path. It has no effect once the volume exists.
	Adopt string `json:"adopt,omitempty" check:"directory" diff:"-" topic:"Migration"`
	// CopyFrom is the old server, as HOST or HOST:PORT, whose exports `holdfast switch copy` copies
	// into the volume. It has no effect after `holdfast switch`.
	CopyFrom string `json:"copy_from,omitempty" check:"peer" diff:"-" topic:"Migration"`
	// Copies is the number of data nodes that hold the volume, if that many exist: 1, 2, 3 or 5.
	Copies int `json:"copies" default:"3" min:"1" flag:"copies number" topic:"Copies" common:"true"`
	// Nodes are the data nodes that hold a copy. By default, the cluster chooses.
	Nodes []string `json:"nodes,omitempty" check:"name" flag:"nodes nodes" topic:"Copies" common:"true"`
	// Address is how clients find the leader.
	Address Address `json:"address" required:"true" topic:"Addresses" common:"true"`
	// Listen is the IP address and port on which NFS is served. The default is port 2049 on the
	// volume's address. A volume without an address that moves is mounted here.
	Listen string `json:"listen" flag:"listen IP:PORT" topic:"Addresses"`
	// NodePort is a port on which every data node serves the volume on its own addresses by
	// forwarding to the leader.
	NodePort uint16 `json:"node_port,omitempty" zero:"that only the leader serves it" flag:"node-port port" warn:"loss: clients that mounted a node's own address will lose access" topic:"Addresses"`
	// Size is the amount of data that clients may store, such as 500GiB.
	Size Size `json:"size" min:"1MiB" zero:"no limit" flag:"size" warn:"lower: writes will fail if the volume holds more than this" topic:"Space" common:"true"`
	// Reserve is the space that every copy keeps free on its disk, so that the log keeps working.
	// While less than this is free, writes that need space are refused.
	Reserve Size `json:"reserve" default:"1GiB" min:"64MiB" flag:"reserve" warn:"higher: writes will fail while a node has less free space than this" topic:"Space"`
	// ScrubRate is the amount of data per second that each copy reads and verifies in the
	// background. Without a scrub, files are not defragmented either.
	ScrubRate Size `json:"scrub_rate" default:"20MiB" min:"1MiB" zero:"no scrub" warn:"removal: damage will be found only when clients read it" topic:"Copies"`
	// RebuildRate is the amount of data per second that a copy may receive while it is being
	// rebuilt, or read during a check.
	RebuildRate Size `json:"rebuild_rate,omitempty" min:"1MiB" zero:"no limit" flag:"rebuild-rate" topic:"Copies"`
	// ClientState is the memory on each node for the clients' sessions, opens, locks and cached
	// replies. One client address may use a quarter of it.
	ClientState Size `json:"client_state,omitempty" default:"512MiB" min:"16MiB" warn:"lower: opens and locks will be refused if client state exceeds this" topic:"Clients"`
	// Durability is where a majority of the copies must have a change before it is acknowledged.
	// Memory is faster, but the last moments of acknowledged writes can be lost if most copies
	// lose power at once.
	Durability string `json:"durability,omitempty" default:"disk" enum:"disk,memory" flag:"durability where" topic:"Copies"`
	// Delegations says where NFSv4 clients get read delegations: with auto, in the exports that no
	// client may write; with old, Linux clients also get them for files that were neither changed
	// nor locked for an hour; with read, everywhere. They save requests, but a writer may wait for
	// an idle or dead holder.
	Delegations string `json:"delegations,omitempty" default:"auto" enum:"auto,none,old,read" flag:"delegations which" warn:"=old: the first change of an old file may wait 15 seconds or more for a client that has read it and is down" topic:"Clients"`
	// NFS4Root is the export that NFSv4 clients see as /, like fsid=0 in exports(5). NFSv3 clients
	// mount full paths regardless.
	NFS4Root string `json:"nfs4_root,omitempty" flag:"nfs4-root path" warn:"change: NFSv4 clients will have to use different paths the next time they mount" topic:"Clients"`
	// Hostnames are the DNS names by which clients mount the volume, for its TLS certificate. The
	// volume's addresses need not be listed.
	Hostnames []string `json:"hostnames,omitempty" max:"64" check:"hostname" flag:"hostnames names" warn:"loss: clients that mounted a removed name with TLS will fail to reconnect" topic:"Kerberos and TLS"`
	// Principals are rules that map Kerberos principals to users, such as
	// host/*@EXAMPLE.COM=backup. Every Kerberos request is compared with them.
	Principals []string `json:"principals,omitempty" max:"256" check:"principal" flag:"principals rules" topic:"Kerberos and TLS"`
	// OwnerDomain is the domain of the owners' names that NFSv4 clients with Kerberos get, as
	// `nfsidmap -d` prints it there. The default is the realm in lower case, and "none" gives them
	// numbers.
	OwnerDomain string `json:"owner_domain,omitempty" check:"hostname" flag:"owner-domain domain" topic:"Kerberos and TLS"`
	// MustAnswer are addresses in the clients' network, such as a gateway, that every node probes
	// several times a second. If the leader cannot reach them but another node can, that node
	// takes over.
	MustAnswer []string `json:"must_answer,omitempty" max:"4" flag:"must-answer addresses" topic:"Failover"`
	// Prefer are the nodes that should lead the volume, best first.
	Prefer []string `json:"prefer,omitempty" check:"name" flag:"prefer nodes" topic:"Failover" common:"true"`
	// Failback is when the volume returns to a preferred node.
	Failback Failback `json:"failback" topic:"Failover" common:"true"`
	// ClientLimits are the rates at which single clients may use the volume. The most specific
	// match applies.
	ClientLimits []ClientLimit `json:"client_limits,omitempty" max:"256" flow:"true" topic:"Clients"`
	// AuditSize is the space that the audit log takes on each copy's disk before its oldest records
	// are deleted.
	AuditSize Size `json:"audit_size,omitempty" default:"1GiB" min:"4MiB" flag:"audit-size" warn:"lower: the oldest records of the audit log will be deleted" topic:"Audit log"`
	// AuditDays is the number of days for which the audit log should keep its records, at first 7.
	// Losing a younger record raises an alert.
	AuditDays int `json:"audit_days,omitempty" min:"1" max:"36500" zero:"that it stays as it is" since:"18" flag:"audit-days days" topic:"Audit log"`
	// AuditTo is where each node with a copy also sends the records of the audit log.
	AuditTo string `json:"audit_to,omitempty" enum:"journal,syslog" zero:"that they are only in its files" flag:"audit-to where" warn:"removal: the audit log will no longer be sent there" topic:"Audit log"`
	// Exports are the directories that clients can mount.
	Exports []Export `json:"exports" required:"true" topic:"Clients"`
	// Backups are the backup jobs, each with its own repository.
	Backups []Backup `json:"backups,omitempty" max:"8" warn:"removal: no more backups will be made; the existing ones remain" topic:"Protection"`
	// Mirrors are the exports that are paired with one in another cluster.
	Mirrors []Mirror `json:"mirrors,omitempty" max:"256" warn:"removal: the mirror's snapshots will be deleted, so it cannot be continued without a full copy" topic:"Protection"`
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
	DelegationsAuto = "auto"
	DelegationsOld  = "old"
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
	// Policy is whether to return to a preferred node automatically.
	Policy string `json:"policy,omitempty" default:"manual" enum:"manual,auto" flag:"failback policy"`
	// After is how long a preferred node must have been stable, counted from the last move.
	After Duration `json:"after,omitempty" default:"5m" max:"720h"`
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
	// Kind is "ip" for an address that moves with the leader, "agent" for one that also needs a
	// resource agent to move, or "listen" for none.
	Kind string `json:"kind" required:"true" enum:"agent,ip,listen"`
	// IP is the address with its prefix length.
	IP Prefix `json:"ip,omitzero"`
	// Device is the network interface that gets the address. The default is the interface in the
	// address's network.
	Device string `json:"device,omitempty" check:"device"`
	// Lifetime is how long a hung node keeps the address. The kernel counts it in whole seconds.
	Lifetime Duration `json:"lifetime,omitzero" default:"3s" min:"1s" max:"1h"`
	// Agent is a resource agent, as PROVIDER:TYPE, that directs clients to the leader. With kind
	// "listen", the agent publishes the leader's own address, for example in DNS.
	Agent string `json:"agent,omitempty" check:"agent"`
	// With are the agent's parameters, each as name=value.
	With []string `json:"with,omitempty" check:"parameter" secret:"parameter"`
	// Also are additional addresses of the volume, for example in another network.
	Also []ExtraAddress `json:"also,omitempty" flow:"true"`
}

// ExtraAddress is an additional IP address of a volume. In a file, it may be abbreviated to the IP
// alone.
type ExtraAddress struct {
	// IP is the address with its prefix length.
	IP Prefix `json:"ip,omitzero" required:"true"`
	// Device is the network interface that gets the address.
	Device string `json:"device,omitempty" check:"device"`
}

// Export is a directory that clients can mount.
type Export struct {
	// Path is the directory's path in the volume.
	Path string `json:"path" required:"true" check:"export"`
	// Clients are the clients that may mount it. The most specific match applies.
	Clients []Client `json:"clients" required:"true" flow:"true"`
	// Owner is the owner of the directory if it is created.
	Owner uint32 `json:"uid" flag:"uid ID"`
	// Group is the Unix group of the directory if it is created.
	Group uint32 `json:"gid" flag:"gid ID"`
	// Mode is the mode of the directory if it is created, in octal. With 0777 all users can create
	// files in it, and with 0755 only its owner can.
	Mode Mode `json:"mode" default:"0755" flag:"mode"`
	// Quota is what the export, and each user and group in it, may store.
	Quota Quota `json:"quota,omitzero"`
	// Snapshots are the numbers of scheduled snapshots to keep, such as
	// hourly=24,daily=7,weekly=4,monthly=12. Those under "frequent" are taken every 15 minutes.
	Snapshots SnapshotSchedule `json:"snapshots,omitzero" flow:"true" zero:"no schedule" flag:"snapshots schedule"`
	// Refer makes the export a referral, which sends NFSv4 clients to VOLUME:PATH, or to PATH@HOST
	// on another NFS server.
	Refer string `json:"refer,omitempty" check:"referral" zero:"that it has its own files" flag:"refer location"`
	// Limit is the rate at which all clients together may use the export, such as
	// ops=2000,bytes=50MiB,burst=5s.
	Limit RateLimit `json:"limit,omitzero" flow:"true" zero:"no limit" flag:"limit rates"`
	// Audit is what the audit log records: changes and refusals, or opens as well.
	Audit string `json:"audit,omitempty" enum:"changes,opens" zero:"nothing" flag:"audit what" warn:"removal: changes will no longer be recorded"`
	// Claim is set if a provisioner manages the export.
	Claim Claim `json:"claim,omitzero" flow:"true"`
}

// Client is an entry in an export's client list.
type Client struct {
	// Match is an address, a network, a host name, a host name pattern, a netgroup, or * for all
	// clients.
	Match string `json:"match" required:"true" check:"client"`
	// Options are the export options; see exports(5).
	Options []string `json:"options,omitempty" check:"option"`
}

// DefaultNFSPort is the port of a volume without Listen.
const DefaultNFSPort = 2049

// NewVolume returns a volume with default settings, except for Listen, which depends on the
// address; see Complete.
func NewVolume(name string) VolumeSpec {
	v := Default[VolumeSpec]()
	v.Name = name
	return v
}

// NewExport returns an export with default settings and no clients.
func NewExport(path string) Export {
	e := Default[Export]()
	e.Path = path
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

	complete(v)
	if v.Address.fixed() {
		// Only an address that moves has a lifetime, so the default that was just filled in is
		// removed.
		v.Address.Lifetime = 0
	}
}

// impliedCopies returns the default number of copies: one on a failover group's storage, and
// otherwise one for each listed node, if any are listed.
func (v *VolumeSpec) impliedCopies() int {
	if v.Group != "" {
		return 1
	}
	return cmp.Or(len(v.Nodes), Default[VolumeSpec]().Copies)
}

// defaultListen returns the volume's address with the NFS port, or the wildcard address if the
// volume has no address.
func (v *VolumeSpec) defaultListen() string {
	if ip := netip.Prefix(v.Address.IP); v.Address.Floats() && ip.IsValid() {
		return netip.AddrPortFrom(ip.Addr(), DefaultNFSPort).String()
	}
	return netip.AddrPortFrom(netip.IPv4Unspecified(), DefaultNFSPort).String()
}

// unmarshal decodes JSON on top of the defaults. T must not have an UnmarshalJSON method.
func unmarshal[T any](text []byte, to *T) error {
	*to = Default[T]()
	return json.Unmarshal(text, to)
}

// UnmarshalJSON sets omitted fields to their defaults.
func (v *VolumeSpec) UnmarshalJSON(text []byte) error {
	type plain VolumeSpec // lacks this method, which would otherwise call itself
	*v = Default[VolumeSpec]()
	v.Copies = 0 // its default depends on other settings
	err := json.Unmarshal(text, (*plain)(v))
	v.Complete()
	return err
}

// UnmarshalJSON sets omitted fields to their defaults.
func (e *Export) UnmarshalJSON(text []byte) error {
	type plain Export // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(e))
}

// Clone returns a copy that shares nothing with s.
func (s *Spec) Clone() *Spec { return new(clone(*s)) }

// Clone returns a copy that shares nothing with v.
func (v *VolumeSpec) Clone() VolumeSpec { return clone(*v) }

// Clone returns a copy that shares nothing with e.
func (e *Export) Clone() Export { return clone(*e) }

// Volume returns the volume with the given name, or nil.
func (s *Spec) Volume(name string) *VolumeSpec {
	return lists.Find(s.Volumes, func(v *VolumeSpec) bool { return v.Name == name })
}

// Export returns the export with the given path, or nil.
func (v *VolumeSpec) Export(path string) *Export {
	return lists.Find(v.Exports, func(e *Export) bool { return e.Path == path })
}

// ExportPaths returns the paths of the exports.
func (v *VolumeSpec) ExportPaths() []string { return pathsOf(v.Exports) }

// StoredPaths returns the paths of the exports that are no referrals.
func (v *VolumeSpec) StoredPaths() []string {
	isReferral := func(e Export) bool { return e.Refer != "" }
	stored := slices.DeleteFunc(slices.Clone(v.Exports), isReferral)
	return pathsOf(stored)
}

func pathsOf(exports []Export) []string {
	paths := make([]string, len(exports))
	for i := range exports {
		paths[i] = exports[i].Path
	}
	return paths
}

// enclosingExport returns the innermost of the sorted paths that strictly contains dir, or "".
func enclosingExport(paths []string, dir string) string {
	// The loop ends at the root, which is its own parent.
	for parent := path.Dir(dir); parent != dir; parent = path.Dir(dir) {
		if _, ok := slices.BinarySearch(paths, parent); ok {
			return parent
		}
		dir = parent
	}
	return ""
}

// DropIgnoredOptions removes options that have no effect from the client lists, and returns a note
// for each one that is worth mentioning.
func (s *Spec) DropIgnoredOptions() []string {
	var all []string
	for i := range s.Volumes {
		for _, export := range s.Volumes[i].Exports {
			for j := range export.Clients {
				client := &export.Clients[j]
				kept, notes := exportfs.DropIgnored(client.Options)
				client.Options = kept
				for _, note := range notes {
					all = append(all, fmt.Sprintf("%s, %s: %s", export.Path, client.Match, note))
				}
			}
		}
	}
	return all
}

// Table returns the volume's exports in the form that package exportfs uses.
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

// exportTable converts exports for package exportfs, and checks the result.
func exportTable(exports []Export) ([]exportfs.Export, error) {
	table := make([]exportfs.Export, len(exports))
	for i := range exports {
		export := &exports[i]
		table[i] = exportfs.Export{
			Path:   export.Path,
			UID:    export.Owner,
			GID:    export.Group,
			Mode:   uint32(export.Mode),
			Quota:  export.Quota.Limits(),
			Traits: export.Traits(),
		}

		// A run of exports with the same client list shares one parsed copy of it.
		if i > 0 {
			previous := &exports[i-1]
			if export.Refer == previous.Refer && slices.EqualFunc(export.Clients, previous.Clients, Client.equal) {
				table[i].Clients = table[i-1].Clients
				continue
			}
		}

		clients, err := export.tableClients()
		if err != nil {
			return nil, err
		}
		table[i].Clients = clients
	}
	return table, exportfs.Check(table)
}

// tableClients converts the export's client list for package exportfs.
func (e *Export) tableClients() ([]exportfs.Client, error) {
	var clients []exportfs.Client
	for _, client := range e.Clients {
		match, err := exportfs.ParseMatch(client.Match)
		if errors.As(err, &exportfs.NoClientError{}) {
			// An earlier release accepted this entry. It is skipped here, and the status reports
			// it.
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("export %s: %w", strconv.Quote(e.Path), err)
		}

		options, err := exportfs.ParseOptions(client.Options)
		if err != nil {
			return nil, fmt.Errorf("export %s: clients %s: %w", strconv.Quote(e.Path), client.Match, err)
		}
		if e.Refer != "" {
			// NFSv3 clients still see the directory of a referral, but only as a mount point.
			options = options.WithoutWrites()
		}

		clients = append(clients, exportfs.Client{Match: match, Options: options})
	}
	return clients, nil
}

// Traits returns the export's request size and audit level for package exportfs. It leaves out the
// Referral, which depends on other volumes.
func (e *Export) Traits() exportfs.Traits {
	traits := exportfs.Traits{MaxIOBytes: e.Limit.maxIOBytes()}
	if level := slices.Index(exportfs.AuditLevels[:], e.Audit); level >= 0 {
		traits.Audit = exportfs.AuditLevel(level)
	}
	return traits
}

func (c Client) equal(o Client) bool { return c.Match == o.Match && slices.Equal(c.Options, o.Options) }

// MentionsTLS reports whether an export names TLS among its transports.
func (v *VolumeSpec) MentionsTLS() bool { return v.exportWithOption("xprtsec=", "tls") != "" }

// KerberosExport returns the path of an export that accepts Kerberos, or "" if there is none.
func (v *VolumeSpec) KerberosExport() string { return v.exportWithOption("sec=", "krb5") }

// exportWithOption returns the path of an export with an option that starts with prefix and
// contains value, or "" if there is none.
func (v *VolumeSpec) exportWithOption(prefix, value string) string {
	matches := func(option string) bool {
		return strings.HasPrefix(option, prefix) && strings.Contains(option, value)
	}

	for i := range v.Exports {
		for _, c := range v.Exports[i].Clients {
			if slices.ContainsFunc(c.Options, matches) {
				return v.Exports[i].Path
			}
		}
	}
	return ""
}

// Delegates reports whether the clients of an export get delegations of files of any age.
// unwritable says that no client may write to that export, which is the condition of
// DelegationsAuto and DelegationsOld.
func (v *VolumeSpec) Delegates(unwritable bool) bool {
	if v.Delegations == DelegationsRead {
		return true
	}
	return unwritable && v.Delegations != DelegationsNone
}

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
var MinReserve = Size(declared[VolumeSpec]("reserve").min.Uint())
