package locks

import (
	"cmp"
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// opensOf returns the opens of a file, by age.
func (t *Table) opensOf(f *file) []*open {
	var out []*open
	for _, o := range t.Opens.byID {
		if o.file == f {
			out = append(out, o)
		}
	}
	slices.SortFunc(out, func(a, b *open) int { return cmp.Compare(a.id, b.id) })
	return out
}

// Counts are the sizes of the tables.
type Counts struct {
	Clients, Files, Opens, LockStates int
}

// Counts returns the sizes of the tables.
func (t *Table) Counts() Counts {
	return Counts{
		Clients:    len(t.index.clients),
		Files:      len(t.index.files),
		Opens:      len(t.Opens.byID),
		LockStates: len(t.Opens.lockStates),
	}
}

// OpenAccess returns the share access of the open behind an open or lock stateid of the file.
func (t *Table) OpenAccess(client ClientID, ino schema.Ino, sid StateID) (access uint32, st nfsstatus.Status) {
	o, _, st := t.Opens.resolve(client, ino, sid)
	if st != nfsstatus.OK {
		return 0, st
	}
	return o.access, nfsstatus.OK
}

func TestReservations(t *testing.T) {
	w, ids, _ := delegated(t, "a")
	w.Delegations.Recall(w.kv, w.delegationOf(ids[0]))
	w.open(ids[0], "plain", 6, AccessRead, 0)
	w.open(ids[0], "denies", 6, AccessRead, DenyWrite)
	share := &V3Share{Addr: "10.0.0.9", Name: "ws", Ino: 4, Access: AccessBoth, Deny: DenyBoth}
	w.want("ShareV3", w.V3.ShareV3(w.kv, share), nfsstatus.OK)

	want := []LockView{
		{Kind: KindShare, Client: w.Clients()[1].ID, Ino: 4, Access: AccessBoth, Deny: DenyBoth},
		{Kind: KindDelegation, Client: ids[0], Ino: 5, Type: LockRead, Recalled: true},
		{Kind: KindShare, Client: ids[0], Ino: 6, Access: AccessRead, Deny: DenyWrite},
	}
	if got := w.Reservations(); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
