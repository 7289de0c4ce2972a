package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
)

// Command is an entry in the cluster's log. Exactly one of the pointers from Init on is set.
type Command struct {
	// Time is the leader's wall-clock time when it proposed the command. By is the requester, for
	// the event log.
	Time time.Time `json:"time"`
	By   string    `json:"by,omitempty"`
	// ID lets the proposer recognize its own entry.
	ID string `json:"id,omitempty"`
	// Count must be higher than the previous command's Count, which prevents replay; see seal.go.
	Count uint64 `json:"count,omitempty"`
	// Description describes a configuration change, for the event log.
	Description string `json:"what,omitempty"`
	// Edits has the same change in detail.
	Edits *Edits `json:"edits,omitzero"`
	// Agreed is a time that the clocks of most nodes have reached, or zero. Remote means that the
	// requester is not on a node. checkLocks uses both: a snapshot's lock has ended only once
	// Agreed has reached its end, and until then a remote requester may not endanger the volume's
	// copies.
	Agreed time.Time `json:"agreed,omitzero"`
	Remote bool      `json:"remote,omitempty"`
	// Credential is the requester's, from clusterversion.CommandCredentials on. The leader sets it.
	Credential Credential `json:"credential,omitzero"`

	Init           *Init           `json:"init,omitempty"`
	AddToken       *Token          `json:"add_token,omitempty"`
	RemoveToken    *RemoveToken    `json:"remove_token,omitempty"`
	AddNode        *AddNode        `json:"add_node,omitempty"`
	ReportNode     *ReportNode     `json:"report_node,omitempty"`
	SetNode        *SetNode        `json:"set_node,omitempty"`
	RemoveNode     *RemoveNode     `json:"remove_node,omitempty"`
	ForgetNode     *ForgetNode     `json:"forget_node,omitempty"`
	Revoke         *Revocation     `json:"revoke,omitempty"`
	AddCertificate *Certificate    `json:"add_certificate,omitempty"`
	SetUser        *SetUser        `json:"set_user,omitempty"`
	RemoveUser     *RemoveUser     `json:"remove_user,omitempty"`
	EndSessions    *EndSessions    `json:"end_sessions,omitempty"`
	SetMaintenance *SetMaintenance `json:"set_maintenance,omitempty"`
	AddVolume      *AddVolume      `json:"add_volume,omitempty"`
	SetVolume      *SetVolume      `json:"set_volume,omitempty"`
	SetExport      *SetExport      `json:"set_export,omitempty"`
	SetLock        *SetLock        `json:"set_lock,omitempty"`
	SetKeys        *SetKeys        `json:"set_keys,omitempty"`
	SetSecret      *SetSecret      `json:"set_secret,omitzero"`
	RemoveSecret   *RemoveSecret   `json:"remove_secret,omitzero"`
	RemoveVolume   *RemoveVolume   `json:"remove_volume,omitempty"`
	ApplySpec      *ApplySpec      `json:"apply_spec,omitempty"`
	SetMembers     *SetMembers     `json:"set_members,omitempty"`
	MembersDone    *MembersDone    `json:"members_done,omitempty"`
	VolumeBegun    *VolumeBegun    `json:"volume_begun,omitempty"`
	VolumeLeft     *VolumeLeft     `json:"volume_left,omitempty"`
	RebuildCopy    *RebuildCopy    `json:"rebuild_copy,omitempty"`
	CopyDropped    *CopyDropped    `json:"copy_dropped,omitempty"`
	CopyMoved      *CopyMoved      `json:"copy_moved,omitzero"`
	Recover        *Recover        `json:"recover,omitempty"`
	RaiseVersion   *RaiseVersion   `json:"raise_version,omitempty"`
	Notified       *Notified       `json:"notified,omitempty"`
	Note           *event.Event    `json:"note,omitempty"`
	Takeovers      *Takeovers      `json:"takeovers,omitempty"`
	SetChecklist   *SetChecklist   `json:"set_checklist,omitzero"`
	DrillPassed    *DrillPassed    `json:"drill_passed,omitzero"`
	ReturnSettings *ReturnSettings `json:"return_settings,omitzero"`

	// The steps that replace the cluster's keys; see rotation.go.
	BeginRotation  *BeginRotation  `json:"begin_rotation,omitzero"`
	Rotate         *Rotate         `json:"rotate,omitzero"`
	FinishRotation *FinishRotation `json:"finish_rotation,omitzero"`

	// Failover group commands; see failover.go.
	SetGroup           *SetGroup           `json:"set_group,omitempty"`
	RemoveGroup        *RemoveGroup        `json:"remove_group,omitempty"`
	AssignGroup        *AssignGroup        `json:"assign_group,omitempty"`
	ManageGroup        *ManageGroup        `json:"manage_group,omitempty"`
	EndGroup           *EndGroup           `json:"end_group,omitempty"`
	GroupEnded         *GroupEnded         `json:"group_ended,omitempty"`
	GroupStarted       *GroupStarted       `json:"group_started,omitempty"`
	SetCopies          *SetCopies          `json:"set_copies,omitempty"`
	SetGroupLease      *SetGroupLease      `json:"set_group_lease,omitempty"`
	ClearGroupFailures *ClearGroupFailures `json:"forgive_group,omitempty"`
}

// Init creates the cluster with its first node.
type Init struct {
	ID        string        `json:"id"`
	Name      string        `json:"name"`
	CA        string        `json:"ca"`
	SealedKey []byte        `json:"sealed_key"`
	Timing    config.Timing `json:"timing"`
	Node      Node          `json:"node"` // its number is 1
	// TimeZone becomes State.TimeZone.
	TimeZone string `json:"time_zone,omitzero"`
	// SealedBy is the key that verifies the seals of all later commands (Sealer.Public). If it is
	// empty, commands need no seal.
	SealedBy []byte `json:"sealed_by,omitempty"`
}

// RemoveToken removes a join token.
type RemoveToken struct {
	ID string `json:"id"`
}

// AddNode admits a machine that has presented a token. Result.Number is the new node's number.
type AddNode struct {
	Token string `json:"token"` // token ID
	Hash  []byte `json:"hash"`  // SHA-256 of the secret that the machine presented
	Node  Node   `json:"node"`  // the cluster assigns the number and role
}

// ReportNode reports a node's current address, release and certificate. Zero values change nothing.
type ReportNode struct {
	Number     uint64    `json:"number"`
	Peer       string    `json:"peer,omitempty"`
	Release    string    `json:"release,omitempty"`
	MaxVersion uint32    `json:"max_version,omitempty"`
	Serial     string    `json:"serial,omitempty"`
	Expires    time.Time `json:"expires,omitzero"`
	// Generation is that of the certificate with Serial.
	Generation uint64 `json:"generation,omitzero"`
	// Disks lists the named disks that are working.
	Disks *[]string `json:"disks,omitempty"`
	// Encrypted replaces Node.Encrypted if Disks is set.
	Encrypted map[string]string `json:"encrypted,omitempty"`
}

// SetNode changes a node's settings. A nil field leaves the setting unchanged.
type SetNode struct {
	Name    string  `json:"name"`
	Standby *bool   `json:"standby,omitempty"`
	Zone    *string `json:"zone,omitempty"`
	// SecondPeer is the node's address on a second network. An empty value removes it.
	SecondPeer *string `json:"second_peer,omitempty"`
	// Fence is the node's fencing device. An empty value removes the device.
	Fence *config.Fence `json:"fence,omitempty"`
}

// RemoveNode starts the removal of a node. Its replicas move to other nodes, and then ForgetNode
// completes the removal.
type RemoveNode struct {
	Name string `json:"name"`
	// Force removes the node even if volumes would be left with fewer replicas, or none.
	Force bool `json:"force,omitempty"`
	// Lost sets Node.Lost, even if the removal has already begun.
	Lost bool `json:"lost,omitempty"`
}

// ForgetNode completes the removal of a node that no longer belongs to any Raft group or holds any
// failover group.
type ForgetNode struct {
	Number uint64 `json:"number"`
}

// SetMaintenance turns maintenance mode on or off.
type SetMaintenance struct {
	On    bool      `json:"on"`
	Until time.Time `json:"until,omitzero"`
	Why   string    `json:"why,omitempty"`
}

// AddVolume creates a volume.
type AddVolume struct {
	Spec config.VolumeSpec `json:"spec"`
	// Restored identifies data that was restored from a backup, and On is the node that holds this
	// data. The volume starts on that node. Handle is the volume number to use in file handles.
	Restored string `json:"restored,omitempty"`
	On       uint64 `json:"on,omitempty"`
	Handle   uint32 `json:"handle,omitempty"`
}

// SetVolume replaces a volume's configuration, except for its name.
type SetVolume struct {
	Base uint64            `json:"base,omitempty"` // the Revision that the change is based on; 0 means any
	Spec config.VolumeSpec `json:"spec"`
	Best Rankings          `json:"best,omitempty"`
}

// Rankings maps each volume that gets fewer copies to its data members, best first. The proposer
// ranks them, because their health is not part of the state.
type Rankings map[string][]uint64

// RemoveVolume deletes a volume and its data.
type RemoveVolume struct {
	Name string `json:"name"`
}

// ApplySpec atomically replaces the configuration with Spec.
type ApplySpec struct {
	Base uint64      `json:"base"` // the Revision that the change was planned for
	Spec config.Spec `json:"spec"`
	// Delete allows the deletion of volumes that are not in Spec.
	Delete bool     `json:"delete,omitempty"`
	Best   Rankings `json:"best,omitempty"`
}

// SetMembers sets the nodes that should hold a volume's replicas.
type SetMembers struct {
	Volume  uint32   `json:"volume"`
	Was     []uint64 `json:"was"` // the members that the plan was based on
	Members []uint64 `json:"members"`
	Why     string   `json:"why,omitempty"`
}

// MembersDone reports that a membership change is complete, so the volume's Raft group now consists
// of Members. Changes identifies the change; see Group.Changes.
type MembersDone struct {
	Volume  uint32   `json:"volume"`
	Members []uint64 `json:"members"`
	Changes uint32   `json:"changes,omitempty"`
}

// RebuildCopy discards a node's replica of a volume and rebuilds it from the other replicas.
type RebuildCopy struct {
	Volume string `json:"volume"`
	Node   string `json:"node"`
	Why    string `json:"why,omitempty"`
	// Discard deletes the old replica's files immediately, for when the disk cannot hold both the
	// old and the new replica.
	Discard bool `json:"discard,omitempty"`
	// Automatic means that no administrator asked for the rebuild; see Group.RecentRebuild.
	Automatic bool `json:"automatic,omitempty"`
}

// CopyDropped reports that a node has discarded its replica.
type CopyDropped struct {
	Volume uint32 `json:"volume"`
	Node   uint64 `json:"node"`
}

// Result is the outcome of a command.
type Result struct {
	// Error is empty if the command took effect; otherwise nothing has changed.
	Error string `json:"error,omitempty"`
	// Code is the machine-readable kind of error.
	Code Code `json:"code,omitempty"`
	// Fields are the facts of the error. Like its text, they may differ between releases.
	Fields cause.Fields `json:"fields,omitzero"`
	// Number is the number of a new node or volume.
	Number uint64 `json:"number,omitempty"`
	// AlsoRevoked describes the other certificates and tokens that the command revoked.
	AlsoRevoked []string `json:"with,omitempty"`
	// Revision is the state's revision after the command.
	Revision uint64 `json:"revision"`
	// Index is the log index of the command. The proposer sets it, not the state machine.
	Index uint64 `json:"index,omitempty"`
}

// Code is the subset of cause.Code that a Result may have. All releases must agree on it.
type Code cause.Code

// Error codes.
const (
	CodeInvalid  = Code(cause.Invalid)  // the command is invalid
	CodeNotFound = Code(cause.NotFound) // the named object does not exist
	CodeConflict = Code(cause.Conflict) // the current state does not allow the command
	CodeLocked   = Code(cause.Locked)   // a lock is in the way, unless Command.Agreed shows that it has ended
	CodeDenied   = Code(cause.Denied)   // the requester is not authorized
)

// IsRefusal reports whether err shows that a command was rejected. After any other error, the
// command may still take effect.
func IsRefusal(err error) bool {
	switch Code(cause.Of(err).Code) {
	case CodeInvalid, CodeNotFound, CodeConflict, CodeLocked, CodeDenied:
		return true
	}
	return false
}

// refuse returns an error that rejects a command. State.apply reports it in the Result, whereas a
// plain error would stop the node.
func refuse(code Code, format string, args ...any) error {
	return cause.Errorf(cause.Code(code), format, args...)
}

// notFound returns the refusal for an unknown name. kind is the kind of object, such as "volume".
// advice is appended to the message as it is, so it must start with a separator such as "; ".
func notFound(kind, name, advice string) error {
	fields := cause.Fields{Kind: kind, Name: fmt.Sprintf("%.80s", name)}
	return cause.Errorf(cause.NotFound, "%s %q not found%s", kind, fields.Name, advice).With(fields)
}

// Err returns the result's error as a *cause.Error, or nil.
func (r *Result) Err() error {
	if r.Error == "" {
		return nil
	}
	return cause.Errorf(cause.Code(r.Code), "%s", r.Error).With(r.Fields)
}

// Encode returns the command in the form that is stored in the log.
func (c *Command) Encode() ([]byte, error) {
	b, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode cluster command: %w", err)
	}
	return b, nil
}

// errUnknownCommand means that a log entry was written by a newer release. This should not happen,
// because the cluster version is never raised beyond what every node supports.
var errUnknownCommand = errors.New(
	"cluster: this release does not support a command in the log; install the release that the other nodes run")

// DecodeCommand decodes the output of Encode. It fails on an unknown key, because a node that
// ignored it would diverge from the others.
func DecodeCommand(encoded []byte) (*Command, error) {
	cmd := new(Command)
	switch err := strictjson.Unmarshal(encoded, cmd); {
	case errors.Is(err, strictjson.ErrUnknownKey):
		return nil, fmt.Errorf("%w (%w)", errUnknownCommand, err)
	case err != nil:
		return nil, fmt.Errorf("decode cluster command: %w", err)
	}
	return cmd, nil
}

// formatNumber formats a node number for display, without the witness bit.
func formatNumber(n uint64) string { return strconv.FormatUint(n&^durable.WitnessBit, 10) }
