package api

import (
	"time"

	"holdfast/internal/base/lists"
)

// StorageOrder tells a node what to do with the volumes on the storage of a failover group.
type StorageOrder struct {
	// Want is StorageOpen or StorageClosed, or empty to query the state only.
	Want StorageState `json:"want,omitempty"`
	// At is when the order was issued, on the machine's monotonic clock. An order that arrives
	// after a newer order is ignored.
	At time.Duration `json:"at_ns,omitempty"`
	// Dir is the directory that holds the volumes, and Epoch is the epoch in which the machine
	// holds the group.
	Dir   string `json:"dir,omitempty"`
	Epoch uint64 `json:"epoch,omitempty"`
}

// StorageState indicates whether a node has the volumes on a failover group's storage open.
type StorageState string

// The values of StorageState.
const (
	StorageClosed  StorageState = "closed" // the node has no open files on the storage
	StorageOpening StorageState = "opening"
	StorageOpen    StorageState = "open"
	StorageClosing StorageState = "closing"
)

// StorageStatus is the response to a StorageOrder.
type StorageStatus struct {
	State StorageState `json:"state"`
	// Problem explains why the node has abandoned the storage and will not reopen it in this epoch.
	Problem string `json:"problem,omitempty"`
	// StalledFor is how long the node has been waiting for the disk.
	StalledFor time.Duration `json:"stalled_ns,omitempty"`
	// UID and GID identify the node's user and Unix group, which must own the directory.
	UID int `json:"uid"`
	GID int `json:"gid"`
}

// GroupOf returns the failover group whose storage holds the volume, or nil.
func (s *Status) GroupOf(v *VolumeStatus) *GroupStatus {
	return lists.Find(s.Groups, func(g *GroupStatus) bool { return g.Name == v.Group })
}
