// Package clusterversion lists the versions that a cluster has agreed to run at.
//
// Every entry of every log is applied under a cluster version. It is replicated, and rises only
// when all nodes support the next one, so replicas of two releases compute the same while a cluster
// is upgraded node by node. Whatever changes what an entry does, or what is stored, is gated on one
// of the names below: `if version >= clusterversion.KeyedHandles`.
//
// To add a change: if the newest version has been released, add a number; give the change a name
// there, with a sentence; gate the code on it; and let a test apply entries under both versions.
package clusterversion

// The versions, oldest first, and what came with each.
const (
	// V1 was before the first release.
	V1 = 1

	// V2 is that of the first release, and of every new volume.
	V2 = 2
	// Usage: a volume counts what it uses, for limits.
	Usage = V2
	// Restore: volumes can be restored.
	Restore = V2

	V3 = 3
	// SteppedClock: times of files follow a leader's clock that was set back. Before, they
	// stood still until the clock had caught up, for years if it had been wrong by years.
	SteppedClock = V3
	// MemberParts: a node that comes to a volume has a part of its own there
	// (cluster.Volume.Parts).
	MemberParts = V3
	// Pins: a node that goes is taken out of the lists of nodes in volumes' configurations, and
	// what replaces it is put into them.
	Pins = V3

	V4 = 4
	// Courtesy: a client of NFSv4 whose lease has run out keeps its state until somebody wants it.
	Courtesy = V4
	// TimedReplies: the reply cache of NFSv3 knows how old its replies are, and the client's host
	// name.
	TimedReplies = V4
	// StateBudget: what clients of NFSv4 make a volume hold is counted in bytes, with a share for
	// each address; small recorded replies are always kept.
	StateBudget = V4
	// ReportFields: what a replica tells its leader with heartbeats has more fields than at first.
	ReportFields = V4
	// MustAnswer: a volume can name addresses that its leader must reach.
	MustAnswer = V4
	// PreferredKeepers: new copies go first to the nodes that are preferred as leaders.
	PreferredKeepers = V4
	// SecretSessions: ids of NFSv4 clients, and with them those of their sessions, are random.
	SecretSessions = V4
	// WideTimes: times of files that cannot be stored become the nearest that can.
	WideTimes = V4
	// SmallNumbers: what a file system says of itself can be read by programs of 32 bits.
	SmallNumbers = V4
	// SecurePorts: clients are let in from ports below 1024 only, unless their export says
	// "insecure"; those from before say so.
	SecurePorts = V4
	// KeyedHandles: file handles are sealed with a secret of the volume, generations of inodes are
	// random, and a volume has an identity that no other has.
	KeyedHandles = V4
	// NewLife: a restored volume is a new one to clients, unless it takes the place of the one that
	// was backed up. Then all its files have new handles, so that there is nothing to reclaim.
	NewLife = V4
	// NotedFacts: the state knows who led a volume last, and which alerts have begun.
	NotedFacts = V4
	// Recovery: volumes can continue with one copy, where the others are lost.
	Recovery = V4
	// KeptCopies: a copy that is rebuilt is kept aside, unless it is said that it is not.
	KeptCopies = V4
	// SealedCommands: what the cluster's own group decides is signed by data nodes.
	SealedCommands = V4
	// KnownCertificates: the state has a list of the administrators' certificates, and who issued
	// them.
	KnownCertificates = V4
	// ApplyOrder: the order of the volumes in the file of `apply` does not matter.
	ApplyOrder = V4
	// UndefinedChange: NFSv4.2 clients are not told that change attributes grow.
	UndefinedChange = V4
	// OwnersDeny: an OPEN is checked against the share reservations of its own owner, too.
	OwnersDeny = V4
	// BoundedWork: files end at 1 PiB, and no folder is moved to where it is thousands deep, as
	// either lets a request take seconds on all replicas.
	BoundedWork = V4
	// MoreAddresses: a volume can have several addresses.
	MoreAddresses = V4
	// FormerClients: a volume forgets the connections that clients had to earlier leaders, and
	// knows 65,536 of them rather than 4,096.
	FormerClients = V4
	// V3Locks: clients of NFSv3 can lock files.
	V3Locks = V4
	// NoSpill: on a full disk a small file is not made a large one by its size either.
	NoSpill = V4
	// EveryChange: a change attribute differs after each of the changes that one entry makes.
	EveryChange = V4
	// CheckedUsers: who uses an open's stateid needs the permission to do so himself.
	CheckedUsers = V4
	// BackChannels: a session is refused whose back channel cannot carry callbacks, also where the
	// client does not ask for them yet.
	BackChannels = V4
	// LongBitmaps: bitmaps of NFSv4 may have more than 8 words.
	LongBitmaps = V4
	// KnownHoles: an inode knows where a file with holes has data, so that what is punched counts
	// no more.
	KnownHoles = V4
	// TruncatingOpens: an OPEN that truncates a file is denied by who denies writing.
	TruncatingOpens = V4
	// NestedExports: an export may lie within another.
	NestedExports = V4
	// ManagedGroups: an entry names all groups of a user who is in more than a call can name.
	ManagedGroups = V4
	// AccessTimes: reading a file sets its access time, as with "relatime".
	AccessTimes = V4
	// Xattrs: files have extended attributes.
	Xattrs = V4
	// LockQueue: a volume knows who waits for locks by NFSv4.
	LockQueue = V4
	// FailoverGroups: the cluster says which node runs what moves from one to another without being
	// a volume.
	FailoverGroups = V4
	// GroupVolumes: a volume can be on the storage of a failover group.
	GroupVolumes = V4
	// Pairs: one of two nodes goes on alone when it has fenced the other.
	Pairs = V4
	// Delegations: clients of NFSv4 can be promised that files stay as they are.
	Delegations = V4
	// CallbackNumbers: a session knows roughly how many callbacks it has had.
	CallbackNumbers = V4
	// AllocateClearsSetID: ALLOCATE and DEALLOCATE clear setuid and setgid, as WRITE does.
	AllocateClearsSetID = V4
	// UnchangedOwners: an owner or a group of -1 leaves it as it is, as with chown(2).
	UnchangedOwners = V4
	// WriteDelegations: clients of NFSv4 can be let change files without telling each time.
	WriteDelegations = V4
	// OpenArguments: clients of NFSv4.2 can ask what an OPEN may ask for.
	OpenArguments = V4
	// RootExports: the owner and mode of the export "/" apply to the root of a new volume.
	RootExports = V4
	// WitnessStandby: a witness can be in standby, which says that it may be about to stop.
	WitnessStandby = V4
	// WitnessClaims: a node cannot report a moving address as its own, and the serial number that a
	// witness reports does not keep a certificate from being revoked.
	WitnessClaims = V4
	// KeptSettings: a replacement keeps the zone that it was given, and automatic failback ends
	// with the last preferred node.
	KeptSettings = V4
	// Errata: EXCHANGE_ID refuses a flag of minor version 2 in minor version 1, a CREATE_SESSION
	// that failed with NFS4ERR_TOOSMALL is executed again, and an empty owner is NFS4ERR_INVAL.
	Errata = V4

	// Newest is the newest version that this program supports.
	Newest = V4
)
