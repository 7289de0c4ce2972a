package locks

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/volume"
)

// A client with a write delegation (RFC 8881 section 10.4) may also change and lock the file
// locally until it returns the delegation. Meanwhile no other client may open or read the file, and
// only the holder knows its size and whether it has changed (section 10.4.3).

// Writer describes a write delegation.
type Writer struct {
	// ID uniquely identifies the delegation.
	ID     uint64
	Client ClientID
	// Addr is the address and port from which the client sent EXCHANGE_ID.
	Addr string
	Ino  volume.Ino
	// Handle is the file handle that the client opened the file with.
	Handle string
	// Change is the file's change attribute when the delegation was granted. The client reports
	// this value as long as it has no local changes.
	Change uint64
	// Courtesy is true if the holder is a courtesy client.
	Courtesy bool
}

// DelegateWrite grants a write delegation to a client that has just opened a file for writing, if
// no other client has state on the file. change is the file's change attribute.
func (t *Delegations) DelegateWrite(kv KV, id ClientID, ino volume.Ino, handle []byte, change uint64, now int64) (StateID, bool) {
	return t.delegate(kv, id, ino, &delegation{handle: string(handle), write: true, change: change}, now)
}

// isSoleOpener reports whether a client is the only one that has a file open.
func (t *Delegations) isSoleOpener(c *Client, f *file) bool {
	return len(f.delegations) == 0 && f.opens == int(t.index.users[clientOnFile{f, c}])
}

func (t *Delegations) setWriter(f *file, d *delegation) {
	if d.write {
		f.writer = d
		t.writers++
	}
}

// refusalDelay is the longest that a write error is held back until a delegation is returned. It
// must be bounded, because a client may wait for the replies to its writes before it returns the
// delegation (RFC 8881 section 10.4.4).
const refusalDelay = int64(10 * time.Second)

// RefuseWrite is called when a write is about to be refused. It recalls the client's own write
// delegation of the file, and reports whether the error should be held back until the delegation is
// returned. Linux trusts its cached file size while it has a delegation, even across close and
// open. That size would include the refused bytes, so the next append would leave a hole.
func (t *Delegations) RefuseWrite(kv KV, id ClientID, ino volume.Ino, now int64) (wait bool) {
	f := t.index.files[ino]
	if f == nil || f.writer == nil || f.writer.client.id != id {
		return false
	}
	d := f.writer
	if d.refusedAt == 0 {
		d.refusedAt = now
		t.setPhase(d, recalled)
		t.mirror.putDelegation(kv, d)
		t.recordRecall(kv, ino, now)
	}
	return now >= d.refusedAt && now-d.refusedAt < refusalDelay
}

// OtherWriter returns the file's write delegation, unless the requesting client (by) is its holder.
func (t *Delegations) OtherWriter(by ClientID, ino volume.Ino) (Writer, bool) {
	if t.writers == 0 {
		return Writer{}, false
	}
	f := t.index.files[ino]
	if f == nil || f.writer == nil || f.writer.client.id == by {
		return Writer{}, false
	}
	return f.writer.view(), true
}

func (d *delegation) view() Writer {
	return Writer{ID: d.id, Client: d.client.id, Addr: d.client.addr, Ino: d.file.ino, Handle: d.handle, Change: d.change, Courtesy: d.client.lapsedAt != 0}
}

// Writers returns the write delegations that have not been recalled, sorted by ID.
func (t *Delegations) Writers() (all []Writer) {
	if t.writers == 0 {
		return nil
	}
	for _, d := range t.byID {
		if d.write && d.phase == held {
			all = append(all, d.view())
		}
	}
	slices.SortFunc(all, func(a, b Writer) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// WriteDelegatedFile returns the file of an outstanding write delegation.
func (t *Delegations) WriteDelegatedFile(id uint64) (volume.Ino, bool) {
	d := t.byID[id]
	if d == nil || !d.write || d.file == nil {
		return 0, false
	}
	return d.file.ino, true
}
