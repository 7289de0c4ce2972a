package auditlog

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

const (
	// maxCollected limits the records that wait for the Raft log, and entryRecords those in one
	// entry.
	maxCollected, entryRecords = 1 << 16, 512
	// maxRefusals limits the refusals of one client between two flushes. Any host can cause them,
	// and must not be able to push the changes out of the log quickly.
	maxRefusals = 100
)

// Collector logs the records that only the leader has, during one leadership.
type Collector struct {
	Volume *volume.Volume
	// Exec logs an EntryAudit, and waits until it is applied.
	Exec func(ctx context.Context, payload []byte) error
	// Events returns the cluster's latest events.
	Events func() []event.Event
	Now    func() time.Time

	flushing wait.Mutex
	mu       sync.Mutex // guards the following fields
	records  []volume.AuditRecord
	refusals map[netip.Addr]int
	omitted  int
}

// Begin marks the change of leader.
func (c *Collector) Begin(node string) {
	if volume.Audited(c.Volume.Exports()) {
		c.Add([]volume.AuditRecord{c.gap("node %s has taken over; the last opens and refusals before that may be missing, but no changes", node)})
	}
}

func (c *Collector) gap(format string, args ...any) volume.AuditRecord {
	return volume.AuditRecord{Time: c.Now().UnixNano(), Op: schema.AuditGap, Detail: fmt.Sprintf(format, args...)}
}

// Add collects records. It does not block.
func (c *Collector) Add(records []volume.AuditRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refusals == nil {
		c.refusals = map[netip.Addr]int{}
	}
	for _, r := range records {
		refusal := r.Status != volume.OK
		if len(c.records) >= maxCollected || refusal && c.refusals[r.Client] >= maxRefusals {
			c.omitted++
			continue
		}
		if c.records = append(c.records, r); refusal {
			c.refusals[r.Client]++
		}
	}
}

// Flush logs what has been collected, and the events since the last call on any leader.
func (c *Collector) Flush(ctx context.Context) error {
	c.flushing.Lock()
	defer c.flushing.Unlock()
	_, logged := c.Volume.AuditPosition()
	c.mu.Lock()
	if c.omitted > 0 && len(c.records) <= maxCollected {
		c.records, c.omitted = append(c.records, c.gap("%d opens and refusals were not recorded, because there were too many", c.omitted)), 0
	}
	records := slices.Clip(c.records)
	c.mu.Unlock()
	for batch := range slices.Chunk(records, entryRecords) {
		if err := c.Exec(ctx, volume.AuditPayload(logged, batch)); err != nil {
			return err
		}
		c.mu.Lock()
		if c.records, c.refusals = c.records[len(batch):], nil; len(c.records) == 0 {
			c.records = nil // frees the array
		}
		c.mu.Unlock()
	}
	if actions, last := c.actions(logged); last != logged {
		return c.Exec(ctx, volume.AuditPayload(last, actions))
	}
	return nil
}

// actions returns the administrators' actions among the events after the one with the number
// logged, and the number to continue from. That is 0 while there is no audit log.
func (c *Collector) actions(logged uint64) (records []volume.AuditRecord, last uint64) {
	events, name, audited := c.Events(), c.Volume.Name(), volume.Audited(c.Volume.Exports())
	if logged == 0 && !audited || len(events) == 0 {
		return nil, logged
	}
	last = max(logged, events[len(events)-1].Seq)
	if logged == 0 { // the log starts with the change that has turned it on
		for _, e := range events {
			if e.Kind == event.Config && e.Volume == name {
				logged = e.Seq - 1
			}
		}
	} else if first := events[0].Seq; first > logged+1 {
		records = append(records, c.gap("%d events of the cluster were gone before they could be recorded", first-logged-1))
	}
	for _, e := range events {
		// Apply records the commands that event.Data describes.
		if e.Seq > logged && e.By != "" && (e.Volume == name || e.Volume == "") && e.Kind != event.Data && e.Kind != event.Alert {
			r := volume.AuditRecord{Time: e.Time.UnixNano(), Op: schema.AuditAdmin, User: e.By, Detail: e.Sentence()}
			if e.Kind == event.Refused {
				r.Status = volume.ErrPerm
			}
			records = append(records, r)
		}
	}
	if !audited {
		last = 0
	}
	return records, last
}
