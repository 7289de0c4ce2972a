package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"holdfast/internal/cluster"
)

// StorageOrder tells a node what to do with the volumes on the storage of a failover group.
type StorageOrder struct {
	// Want is StorageOpen or StorageClosed; empty to ask only.
	Want StorageState `json:"want,omitempty"`
	// At is the machine's monotonic clock. An order that was overtaken by a later one is ignored.
	At time.Duration `json:"at_ns,omitempty"`
	// Folder is where the volumes are, and Epoch that in which the machine has the group.
	Folder string `json:"folder,omitempty"`
	Epoch  uint64 `json:"epoch,omitempty"`
}

// StorageState is how far a node uses the storage of a failover group.
type StorageState string

// The values of StorageState.
const (
	StorageClosed  StorageState = "closed" // the node has no file open there
	StorageOpening StorageState = "opening"
	StorageOpen    StorageState = "open"
	StorageClosing StorageState = "closing"
)

// StorageStatus is the answer to a StorageOrder.
type StorageStatus struct {
	State StorageState `json:"state"`
	// Problem is why the node has given the storage up, and does not open it again in this epoch.
	Problem string `json:"problem,omitempty"`
	// Stands is for how long the node has been waiting for the disk.
	Stands time.Duration `json:"stands_ns,omitempty"`
	// UID and GID are the node's, to whom the folder must belong.
	UID int `json:"uid"`
	GID int `json:"gid"`
}

// GroupStorage has the node open or close the volumes of a group; see Backend.GroupStorage.
func (c *Client) GroupStorage(ctx context.Context, group string, o StorageOrder) (StorageStatus, error) {
	return post[StorageStatus](ctx, c, "/v1/groups/"+url.PathEscape(group)+"/storage", o)
}

func storageRoute(b Backend) route {
	const does = "For `holdfast run-groups`: has the node open or close the volumes on a group's storage. The answer comes when that is done, or after a second."
	return order("/v1/groups/{group}/storage", cluster.RightRun, does, func(r *http.Request, o StorageOrder) (StorageStatus, error) {
		if caller(r).Party != cluster.PartyLocal {
			return StorageStatus{}, Errorf(http.StatusForbidden, "only the node's own machine can say what is mounted there")
		}
		return b.GroupStorage(r.Context(), r.PathValue("group"), o), nil
	})
}

// GroupOf returns the failover group on whose storage a volume is, or nil.
func (s *Status) GroupOf(v *VolumeStatus) *GroupStatus {
	for i := range s.Groups {
		if s.Groups[i].Name == v.Group {
			return &s.Groups[i]
		}
	}
	return nil
}
