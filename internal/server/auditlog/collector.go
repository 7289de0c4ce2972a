package auditlog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// These limit the bytes of the records that wait for the Raft log. A client is slowed down long
// before any open is omitted, so that happens only while nothing can be logged.
const (
	entryBytes        = 128 << 10 // in one entry
	slowingBytes      = 256 << 10 // of one client, before it is slowed down
	maxCallerBytes    = 4 << 20   // of one user on one client
	maxClientBytes    = 8 << 20
	maxCollectedBytes = 24 << 20
	// recordBytes is what a record takes apart from its texts.
	recordBytes = 224
)

// Any host can cause refusals, so they are limited in each second instead of being slowed down.
const (
	maxCallerRefusals = 100
	maxClientRefusals = 1000
	maxTotalRefusals  = 10_000

	// Apply stores the refusals of logged requests in order, and so that no failover loses them. It
	// knows no limits, so a client with floodRefusals in a second loses that for floodMemory.
	floodRefusals = 20
	floodMemory   = time.Minute
	// maxFloods limits the clients that are remembered. Beyond it, all count as flooding.
	maxFloods = 1 << 14
)

const (
	// openLifetime is how long the record of an open also stands for the user's reads and writes.
	openLifetime = 10 * time.Minute
	// maxOpens limits the opens that are remembered. Forgetting one costs another record.
	maxOpens = 1 << 14
	// actionCharacters limits the text of an administrator's action in one record.
	actionCharacters = 1200
)

// Collector logs the records that only the leader has, during one leadership.
type Collector struct {
	Volume interface {
		Name() string
		Exports() []schema.Export
		AuditPosition() (seq, event uint64)
	}
	// Exec logs an EntryAudit, and waits until it is applied.
	Exec func(ctx context.Context, payload []byte) error
	// Events returns the cluster's latest events.
	Events func() []event.Event
	Now    func() time.Time
	// OnLoss is called when opens had to be omitted. It must not block.
	OnLoss func(api.AuditLoss)

	flushMu wait.Mutex
	// flushDue means that enough records wait to fill an entry, and that the last attempt to log an
	// entry has not failed.
	flushDue atomic.Bool
	// hasFloods means that floodedAt is not empty.
	hasFloods atomic.Bool

	mu          sync.Mutex // guards the following fields
	records     []schema.AuditRecord
	queuedBytes tally // the bytes of records
	stuck       bool  // the last entry could not be logged
	// refusals counts the refused requests that were admitted during the second refusalsAt, which
	// is a Unix time.
	refusals   tally
	refusalsAt int64
	// floodedAt has the time at which each client last had floodRefusals.
	floodedAt map[netip.Addr]time.Time
	// opens has the time of the last record for each open.
	opens map[open]int64
	// The following fields describe what was omitted since the last gap.
	omittedRefusals int
	omittedOpens    api.AuditLoss
}

// caller is a user on a client.
type caller struct {
	client netip.Addr
	user   string
}

func callerOf(r *schema.AuditRecord) caller {
	return caller{client: r.Client, user: cmp.Or(r.Principal, r.User)}
}

// open is a caller's use of a file.
type open struct {
	caller
	file   schema.Ino
	writes bool
}

// tally is a sum of bytes or of refusals. It also keeps the subtotals of each caller and client.
type tally struct {
	callers map[caller]int
	clients map[netip.Addr]int
	total   int
}

// add adds an amount, which may be negative, to a caller's sums. Sums that reach 0 are forgotten.
func (t *tally) add(from caller, amount int) {
	if t.callers == nil {
		t.callers = map[caller]int{}
		t.clients = map[netip.Addr]int{}
	}

	t.callers[from] += amount
	t.clients[from.client] += amount
	t.total += amount

	if t.callers[from] == 0 {
		delete(t.callers, from)
	}
	if t.clients[from.client] == 0 {
		delete(t.clients, from.client)
	}
}

// below reports whether the caller's sum is below ofCaller, the sum of its client is below
// ofClient, and the overall sum is below total.
func (t *tally) below(from caller, ofCaller, ofClient, total int) bool {
	return t.callers[from] < ofCaller && t.clients[from.client] < ofClient && t.total < total
}

// sizeOf returns the bytes that a record counts toward the limits.
func sizeOf(r *schema.AuditRecord) int {
	return recordBytes + len(r.Export) + len(r.Principal) + len(r.At.Name) + len(r.Detail)
}

// NoteNewLeader records a gap for the change of leader, because the previous leader may have
// collected records that it has never logged. node is the name of the new leader.
func (c *Collector) NoteNewLeader(node string) {
	if !volume.Audited(c.Volume.Exports()) {
		return
	}

	gap := c.gap("node %s has taken over; the last opens and refusals before that may be missing, but no changes", node)
	c.Add([]schema.AuditRecord{gap})
}

// gap returns a record which says that others are missing.
func (c *Collector) gap(format string, args ...any) schema.AuditRecord {
	return schema.AuditRecord{Time: c.Now().UnixNano(), Op: schema.AuditGap, Detail: fmt.Sprintf(format, args...)}
}

// Add collects the records of a request that did not go through the Raft log, such as a read or a
// refused request. It does not block.
func (c *Collector) Add(records []schema.AuditRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i := range records {
		c.admit(&records[i])
	}
}

// AddApplied is like Add for a request that went through the Raft log. Apply has already stored its
// records, except for those that are marked as Collected.
func (c *Collector) AddApplied(records []schema.AuditRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i := range records {
		record := &records[i]
		switch {
		case record.Collected:
			c.admit(record)
		case record.Status != nfsstatus.OK:
			c.admitRefusal(callerOf(record)) // it only has to be counted
		default:
			c.rememberOpen(record)
		}
	}
}

// RefusedOften reports whether a client has lately had too many refusals for apply to store them.
func (c *Collector) RefusedOften(client netip.Addr) bool {
	if !c.hasFloods.Load() {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.startSecond()
	_, flooded := c.floodedAt[client]
	return flooded || len(c.floodedAt) >= maxFloods
}

// startSecond resets the count of refusals if a new second has begun. The caller holds c.mu.
func (c *Collector) startSecond() {
	now := c.Now()
	if now.Unix() == c.refusalsAt {
		return
	}

	c.refusals = tally{}
	c.refusalsAt = now.Unix()
	maps.DeleteFunc(c.floodedAt, func(_ netip.Addr, at time.Time) bool { return now.Sub(at).Abs() > floodMemory })
	c.hasFloods.Store(len(c.floodedAt) > 0)
}

// admit enqueues a record. It drops an implied open if the same caller's open of that file was
// recorded within openLifetime. A record beyond the limits on refusals or on queued bytes is only
// counted, so that pending can report it as a gap. The caller holds c.mu.
func (c *Collector) admit(record *schema.AuditRecord) {
	from := callerOf(record)
	if record.Implied {
		openedAt, known := c.opens[open{caller: from, file: record.Ino, writes: record.Writes}]
		if known && time.Duration(record.Time-openedAt).Abs() < openLifetime {
			return
		}
	}

	refused := record.Status != nfsstatus.OK
	if refused {
		if admitted := c.admitRefusal(from); !admitted {
			c.omittedRefusals++
			return
		}
	} else if !c.queuedBytes.below(from, maxCallerBytes, maxClientBytes, maxCollectedBytes) {
		c.omittedOpens = api.AuditLoss{
			Records:  c.omittedOpens.Records + 1,
			User:     from.user,
			Client:   from.client.String(),
			Export:   record.Export,
			DiskFull: c.stuck,
		}
		return
	}

	c.rememberOpen(record)
	c.enqueue(*record)
}

// admitRefusal reports whether the record of another refused request fits into the queue and into
// this second's limits on refusals, and counts it if so. The caller holds c.mu.
func (c *Collector) admitRefusal(from caller) bool {
	c.startSecond()

	// Refusals may fill only a part of the queue, so that they cannot crowd out the opens.
	hasRoom := c.queuedBytes.below(from, maxCallerBytes/2, maxClientBytes*3/4, maxCollectedBytes/2)
	admitted := hasRoom && c.refusals.below(from, maxCallerRefusals, maxClientRefusals, maxTotalRefusals)
	if admitted {
		c.refusals.add(from, 1)
	}

	floods := !admitted || c.refusals.clients[from.client] >= floodRefusals
	if floods && len(c.floodedAt) < maxFloods {
		if c.floodedAt == nil {
			c.floodedAt = map[netip.Addr]time.Time{}
		}
		c.floodedAt[from.client] = c.Now()
		c.hasFloods.Store(true)
	}
	return admitted
}

// rememberOpen notes the time of a successful open, and ignores all other records. Once maxOpens
// opens are remembered, it forgets them all, which only costs repeated records. The caller holds
// c.mu.
func (c *Collector) rememberOpen(record *schema.AuditRecord) {
	if record.Op != schema.AuditOpen || record.Status != nfsstatus.OK {
		return
	}
	if c.opens == nil || len(c.opens) >= maxOpens {
		c.opens = map[open]int64{}
	}

	// A file that is open for writing can be read too.
	from := callerOf(record)
	c.opens[open{caller: from, file: record.Ino, writes: false}] = record.Time
	c.opens[open{caller: from, file: record.Ino, writes: record.Writes}] = record.Time
}

// enqueue adds a record to those that wait for the log. The caller holds c.mu.
func (c *Collector) enqueue(r schema.AuditRecord) {
	c.records = append(c.records, r)
	c.queuedBytes.add(callerOf(&r), sizeOf(&r))
	c.flushDue.Store(!c.stuck && c.queuedBytes.total >= entryBytes)
}

// FlushDue reports whether enough records wait to call Flush at once. It does not block.
func (c *Collector) FlushDue() bool { return c.flushDue.Load() }

// ShouldDelay reports whether a client should wait until more of its records have been logged. No
// client waits while nothing can be logged, because reading must work on a full disk.
func (c *Collector) ShouldDelay(client netip.Addr) bool {
	if !c.flushDue.Load() {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	// share is how many bytes one client may have in the queue. It shrinks with the number of
	// clients, so that together they stay well below maxCollectedBytes, at which opens are omitted.
	clients := max(len(c.queuedBytes.clients), 1)
	share := min(slowingBytes, maxCollectedBytes/2/clients)
	return c.queuedBytes.clients[client] >= share
}

// Flush proposes the collected records to the Raft log, and then the administrators' actions among
// the cluster's events that the audit log does not cover yet. After a failure, the remaining
// records stay queued for the next call.
func (c *Collector) Flush(ctx context.Context) error {
	c.flushMu.Lock()
	defer c.flushMu.Unlock()

	_, lastEvent := c.Volume.AuditPosition()
	for records := c.pending(); len(records) > 0; {
		count := countForEntry(records)
		if err := c.Exec(ctx, volume.AuditPayload(lastEvent, records[:count])); err != nil {
			c.dequeue(noneLogged)
			return err
		}

		c.dequeue(count)
		records = records[count:]
	}

	if actions, last := c.actions(lastEvent); last != lastEvent {
		return c.Exec(ctx, volume.AuditPayload(last, actions))
	}
	return nil
}

// countForEntry returns how many of the first records go into one entry.
func countForEntry(records []schema.AuditRecord) int {
	count := 0
	size := 0
	for count < len(records) && size < entryBytes {
		size += sizeOf(&records[count])
		count++
	}
	return count
}

// SkipFlush is called in place of Flush while flushing is turned off, so that no client waits for
// it.
func (c *Collector) SkipFlush() { c.dequeue(noneLogged) }

// pending returns the queued records, which stay queued until dequeue. It first reports omitted
// opens to OnLoss and, unless logging is stuck, enqueues gap records for what admit has omitted.
func (c *Collector) pending() []schema.AuditRecord {
	c.mu.Lock()
	defer c.mu.Unlock()

	lost := c.omittedOpens
	if lost.Records > 0 {
		c.OnLoss(lost)
	}
	if c.stuck {
		return slices.Clip(c.records) // one gap will do for the whole time
	}

	if lost.Records > 0 {
		gap := c.gap("%d opens were not recorded, the last one by user %s on %s", lost.Records, lost.User, lost.Client)
		c.enqueue(gap)
		c.omittedOpens = api.AuditLoss{}
	}
	if c.omittedRefusals > 0 {
		c.enqueue(c.gap("%d refusals were not recorded, because there were too many", c.omittedRefusals))
		c.omittedRefusals = 0
	}
	return slices.Clip(c.records)
}

// noneLogged tells dequeue that records cannot be logged at present.
const noneLogged = 0

// dequeue forgets the first count records, which an entry has logged. With noneLogged, it keeps
// them all, and no client is slowed down until the next success.
func (c *Collector) dequeue(count int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i := range count {
		c.queuedBytes.add(callerOf(&c.records[i]), -sizeOf(&c.records[i]))
	}
	c.records = c.records[count:]
	if len(c.records) == 0 {
		c.records = nil // frees the array
	}

	c.stuck = count == noneLogged
	c.flushDue.Store(!c.stuck && c.queuedBytes.total >= entryBytes)
}

// actions returns records for the administrators' actions among the cluster's events. logged is the
// number of the last event that the audit log covers, and last is that number once the records are
// added. In both, 0 means that the volume is not audited.
func (c *Collector) actions(logged uint64) (records []schema.AuditRecord, last uint64) {
	events := c.Events()
	name := c.Volume.Name()
	audited := volume.Audited(c.Volume.Exports())
	noLog := logged == 0 && !audited
	if noLog || len(events) == 0 {
		return nil, logged
	}

	last = max(logged, events[len(events)-1].Seq)
	after := logged
	if logged == 0 {
		// The log starts with the change that has turned it on.
		for _, e := range events {
			if e.Kind == event.Config && e.Volume == name {
				after = e.Seq - 1
			}
		}
	} else if missing := missingEvents(events, logged); missing > 0 {
		gap := c.gap("%d events of the cluster were gone before they could be recorded", missing)
		records = append(records, gap)
	}

	for _, e := range events {
		if e.Seq > after && isAction(&e, name) {
			records = appendAction(records, &e)
		}
	}

	if !audited {
		// Auditing has just been turned off, and these are the last actions to record.
		return records, 0
	}
	return records, last
}

// missingEvents counts the events after the one numbered logged that the cluster has dropped. It
// keeps some old events for longer than others, so there may be several gaps.
func missingEvents(events []event.Event, logged uint64) uint64 {
	var missing uint64
	previous := logged
	for i := range events {
		if seq := events[i].Seq; seq > previous {
			missing += seq - previous - 1
			previous = seq
		}
	}
	return missing
}

// isAction reports whether the Collector of a volume records an event as an administrator's action.
func isAction(e *event.Event, volumeName string) bool {
	// Apply records the commands that event.Data describes.
	if e.Kind == event.Data || e.Kind == event.Alert {
		return false
	}

	affectsVolume := e.Volume == volumeName || e.Volume == ""
	return e.By != "" && affectsVolume
}

// appendAction appends the records of an administrator's action. A long change takes several
// records, so that none of it is cut.
func appendAction(records []schema.AuditRecord, action *event.Event) []schema.AuditRecord {
	record := schema.AuditRecord{Time: action.Time.UnixNano(), Op: schema.AuditAdmin, User: action.By}
	if action.Kind == event.Refused {
		record.Status = nfsstatus.ErrPerm
	}

	for part := range slices.Chunk([]rune(action.Sentence()), actionCharacters) {
		record.Detail = string(part)
		records = append(records, record)
	}
	return records
}
