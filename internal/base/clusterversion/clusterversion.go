// Package clusterversion defines the versions at which a cluster can run.
//
// Every log entry is applied under a cluster version. The version is replicated, and rises only
// when an administrator finalizes an upgrade. Until then a newer release computes the same state
// and writes the same formats as the previous one, so the nodes can return to it.
//
// A change to the result of an entry, or to a stored or transmitted format, needs a new version:
// raise Newest, name the change in a constant here, gate the code on it
// (`if tx.Version() >= clusterversion.YourChange`), and test the entries under both versions.
// test/compat fails if a recorded result changes, or if a new key or kind comes without a new
// version. It cannot tell whether the new one is refused before an upgrade is final.
package clusterversion

const (
	// Oldest is the version of release 1.0. It never changes, because every replica starts at it.
	// Lower versions belong to builds before that release, and are refused.
	Oldest = 17
	// Newest is the newest version that this program supports, and that of a new cluster.
	Newest = release12

	// release11 is the version of release 1.1, which all of its changes share.
	release11 = 18
	// release12 is the version of release 1.2.
	release12 = 19
)

// RedactedMessages is the version from which no node quotes a secret in a message.
const RedactedMessages = release11

// ReferralsByClient makes a logged request see referrals as a read-only one does: with the nearest
// address first, and not at all in a listing if their client lists leave the client out.
const ReferralsByClient = release11

// DurableRecords keeps the record or revocation of a certificate for as long as access depends on
// it.
const DurableRecords = release11

// TokensObeyLocks refuses a remote caller's join token while a lock lasts.
const TokensObeyLocks = release11

// BoundedXattrWork limits the extended attributes that one entry copies or drops.
const BoundedXattrWork = release11

// ReplaceIfLost lets a join token record that it replaces a node only while that node is lost.
const ReplaceIfLost = release11

// ReplaceInFullCluster does not count nodes that are being replaced or removed toward the largest
// number of nodes.
const ReplaceInFullCluster = release11

// ForeignCookies fails the directory listings that began on the server that a volume has taken over
// from, also in logged requests, and makes NFSv3 clients drop what they have cached of them.
const ForeignCookies = release11

// OldFileDelegations records which files were recently locked, delegates the old files of writable
// exports, and protects the locks that a client takes under a delegation.
const OldFileDelegations = release11

// OpenXorDelegation lets a delegation take the place of an open (RFC 9754 section 4). A client
// remembers that until it unmounts, and release 1.0 would refuse all of its OPENs.
const OpenXorDelegation = release11

// FastParts lets a replica keep its log and metadata on another disk than its file data. Release
// 1.0 would take such a replica for one that has lost its files.
const FastParts = release11

// TransfersInDiskOrder lets a full backup, a first mirror and a restore go by the numbers of files.
// Release 1.0 reads the results, but could not continue such a transfer after a failover.
const TransfersInDiskOrder = release11

// FileRestores lets a clone take a part of a snapshot, and a graft move another file aside.
const FileRestores = release11

// BackupKeyChanges lets the key of a repository be changed. Release 1.0 cannot open it afterward.
const BackupKeyChanges = release11

// SplitFrames lets a node send the halves of a large Raft message on two connections.
const SplitFrames = release11

// AdaptiveTiming lets leases grow and shrink, and lets the tick be changed. Release 1.0 grants only
// leases of one length, and would not wait out a longer one after a restart.
const AdaptiveTiming = release11

// PromptRevocation ends a writer's wait for a delegation before the holder's lease has expired, if
// the holder is dead or has never received the delegation.
const PromptRevocation = release11

// Bundles lets a replica keep blocks of any file in host files that it shares with others. Release
// 1.0 would not look for them there.
const Bundles = release11

// BulkRequests lets a rebuild ask for more blocks at once than release 1.0 accepts.
const BulkRequests = release11

// DetailedEvents stores the severity and the changes of an event, and keeps rare events for longer.
const DetailedEvents = release11

// Checklist lets the cluster remember passed drills and the dismissed items of its checklist.
const Checklist = release11

// Rotation lets a cluster replace its authority and keys.
const Rotation = release11

// DiskOverrides lets the API add, move and remove a node's disks. Release 1.0 knows only the disks
// in the node's configuration file.
const DiskOverrides = release11

// DiskMoves lets a volume's disk be changed. Release 1.0 looks for a replica only on the disk that
// its volume names.
const DiskMoves = release11

// Owners lets users have the roles owner and restorer.
const Owners = release11

// StoredSecrets lets the cluster store secrets, and settings refer to them.
const StoredSecrets = release11

// LockTestsRevoke makes LOCKT and NLM_TEST revoke the conflicting locks of clients whose leases
// have expired. Release 1.0 reports the range as free, but lets those clients keep their locks.
const LockTestsRevoke = release11

// CarriedSettings numbers the revisions of a volume's settings, and keeps the newest one that the
// volume has used in its own log.
const CarriedSettings = release12

// CommandCredentials makes a command carry its requester's credential, which apply checks.
const CommandCredentials = release12

// RelayedClusterLog lets the messages of the cluster's Raft group pass through a third node.
const RelayedClusterLog = release12

// OverwritesProceed never refuses an overwrite for lack of space, and makes removals wait if they
// copy for snapshots faster than a full disk gets the originals back.
const OverwritesProceed = release12

// LimitedRefusals lets an entry leave the audit records of its refusals to the leader, which limits
// their rate.
const LimitedRefusals = release12

// SparedDatagrams keeps the cached replies to calls over UDP when calls over TCP fill the cache.
const SparedDatagrams = release12

// PreferredFlavors offers the pseudo file system's flavors in the order of the exports that leave a
// client the choice.
const PreferredFlavors = release12

// DrilledVolumes lets the checklist remember which volumes have passed a drill.
const DrilledVolumes = release12

// OwnSecondPeers keeps a node's second address apart from those of volumes and failover groups.
const OwnSecondPeers = release12

// WholeFailureText shortens a failover group's failure reason between characters.
const WholeFailureText = release12

// LeavingVolumes lets a node of a pair keep running when one of its disks fails, because the other
// node can continue alone with just the volumes of that disk.
const LeavingVolumes = release12

// CreatedDirectories lets the trial of a backup job ask another node to create the job's directory.
const CreatedDirectories = release12

// SeveralKeyOffers lets a repository accept the keys of all unfinished changes. Release 1.1 cannot
// open it until one of those is finished.
const SeveralKeyOffers = release12

// LockedBackupKeys keeps remote callers from destroying the stored key of backups that may be
// locked.
const LockedBackupKeys = release12

// ResumedMoves lets a replica record its changes for a move to another disk. Earlier releases would
// not keep that record up to date.
const ResumedMoves = release12

// FormerNodeEvents makes the events about a replaced node say which node it was.
const FormerNodeEvents = release12

// SharedDatasets lets an export of an existing subdirectory leave its files in the dataset of the
// enclosing export, and confines handles by a subtree check instead of making them all stale.
const SharedDatasets = release12

// OrderedBackups records in a backup where its snapshots stand in the volume's log, and its time
// zone.
const OrderedBackups = release12

// RememberedBackups keeps in the volume which backup each job has made last.
const RememberedBackups = release12

// RestoresInPlace lets a restore merge files into existing directories, and keeps the records of
// recent restores in the volume.
const RestoresInPlace = release12

// Cascade lets a leader send a stream of entries to one follower through another.
const Cascade = release12

// SuggestedDelegations adds the item delegations to the checklist. While it is dismissed, a node of
// release 1.1 would refuse to dismiss any other.
const SuggestedDelegations = release12

// UnprotectedClaims revokes a recalled delegation whose holder cannot return it, because it lacks
// the flavor or the transport that the export has come to demand.
const UnprotectedClaims = release12

// DelegationTerms records in each delegation by which rule its holder was admitted.
const DelegationTerms = release12

// EndorsedSessions demands that a member has signed a session of the web page with its own key.
const EndorsedSessions = release12

// SpareTokens keeps a token for replacing a node from displacing that node's successor, or from
// adding a second witness.
const SpareTokens = release12

// ListsUnopened changes no format. A node that supports it leaves a replica out of its list for a
// recovery only if that replica is proven to be lost.
const ListsUnopened = release12
