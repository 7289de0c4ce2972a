package state

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/volume"
)

// A client with a write delegation (RFC 8881 section 10.4) may also change the file, and lock it,
// without telling anybody, before the delegation is back. So nobody else has the file open
// meanwhile, or may look into it; and how large it is, and whether it has changed, only that client
// knows (section 10.4.3).

// Writer is a write delegation.
type Writer struct {
	// ID is of this delegation alone.
	ID     uint64
	Client ClientID
	// Addr is the address and port with which the client made itself known.
	Addr string
	Ino  volume.Ino
	// Handle is the file handle that the client opened the file with.
	Handle string
	// Change is the file's change attribute as the client learned it with the delegation: what it
	// answers as long as it has nothing that the server has not.
	Change uint64
	// Silent says that it is a courtesy client.
	Silent bool
}

// DelegateWrite gives a client that has just opened a file for writing a write delegation of it, if
// no other client has anything of the file. change is the file's change attribute.
func (t *Tables) DelegateWrite(kv KV, id ClientID, ino volume.Ino, handle []byte, change uint64, now int64) (StateID, bool) {
	return t.delegate(kv, id, ino, &delegation{handle: string(handle), write: true, change: change}, now)
}

// mayWriteAlone reports whether a client is the only one that has a file open.
func (t *Tables) mayWriteAlone(c *client, f *file) bool {
	return len(f.delegations) == 0 && f.opens == int(t.users[clientOnFile{f, c}])
}

func (t *Tables) setWriter(f *file, d *delegation) {
	if d.write {
		f.writer = d
		t.writers++
	}
}

// refusalDelay is how long a refusal waits for a delegation at most. It must not wait for good: a
// client may want the answers to its writes before it returns one (RFC 8881 section 10.4.4).
const refusalDelay = int64(10 * time.Second)

// RefuseWrite is for a write that is about to be refused. It recalls the client's own write
// delegation of the file, and reports whether the refusal should wait for that. Linux trusts its
// own idea of a file's size while it has one, even after close and open. It would count the refused
// bytes, and the next append would leave a hole.
func (t *Tables) RefuseWrite(kv KV, id ClientID, ino volume.Ino, now int64) (wait bool) {
	f := t.files[ino]
	if f == nil || f.writer == nil || f.writer.client.id != id {
		return false
	}
	d := f.writer
	if d.refused == 0 {
		d.refused = now
		t.setPhase(d, recalled)
		t.putDelegation(kv, d)
		t.noteDisturbed(kv, ino, now)
	}
	return now >= d.refused && now-d.refused < refusalDelay
}

// WriterBeside returns the write delegation of a file that another client has than the one who
// asks.
func (t *Tables) WriterBeside(by ClientID, ino volume.Ino) (Writer, bool) {
	if t.writers == 0 {
		return Writer{}, false
	}
	f := t.files[ino]
	if f == nil || f.writer == nil || f.writer.client.id == by {
		return Writer{}, false
	}
	return f.writer.view(), true
}

func (d *delegation) view() Writer {
	return Writer{ID: d.id, Client: d.client.id, Addr: d.client.addr, Ino: d.file.ino, Handle: d.handle, Change: d.change, Silent: d.client.lapsed != 0}
}

// Writers returns the write delegations that nobody has recalled, by id.
func (t *Tables) Writers() (all []Writer) {
	if t.writers == 0 {
		return nil
	}
	for _, d := range t.delegations {
		if d.write && d.phase == held {
			all = append(all, d.view())
		}
	}
	slices.SortFunc(all, func(a, b Writer) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// Written returns the file of a write delegation that is not back yet.
func (t *Tables) Written(id uint64) (volume.Ino, bool) {
	d := t.delegations[id]
	if d == nil || !d.write || d.file == nil {
		return 0, false
	}
	return d.file.ino, true
}
