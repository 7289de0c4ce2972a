package volume

import (
	"bytes"
	"context"
	"testing"

	"holdfast/internal/storage/store"
)

// TestDigestAhead digests a state whose objects may be newer than its metadata, both after a crash
// and after an image that was sent while entries were being applied.
func TestDigestAhead(t *testing.T) {
	log, _, want := randomLog(t, 2, 200)
	stable := func(r *replica) bool {
		t.Helper()
		c, err := r.v.BeginChecksum()
		check(t, err)
		_, stable, err := c.Sum(context.Background())
		check(t, err)
		return stable
	}
	expect := func(detail string, r *replica, until uint64) {
		t.Helper()
		for {
			if got, applied := stable(r), r.v.Applied(); got != (applied >= until) {
				t.Fatalf("%s, a digest at %d is stable: %t, objects may be as of %d", detail, applied, got, until)
			}
			if r.v.Applied() > until {
				break
			}
			r.apply(log[r.v.Applied()])
		}
	}
	crashed := newReplica(t, store.NewMem())
	for _, entry := range log[:50] {
		crashed.apply(entry)
	}
	crashed.v.MarkAhead(60)
	expect("after a crash", crashed, 60)

	sender := newReplica(t, store.NewMem())
	for _, entry := range log[:100] {
		sender.apply(entry)
	}
	img, err := sender.v.Image(0)
	check(t, err)
	for _, entry := range log[100:120] {
		sender.apply(entry)
	}
	var b bytes.Buffer
	_, err = img.WriteTo(&b)
	check(t, err)
	check(t, img.Close())
	receiver := newReplica(t, store.NewMem())
	check(t, receiver.v.Install(&b))
	receiver.reopen() // the mark survives a restart
	expect("after a snapshot", receiver, 121)
	for _, entry := range log[receiver.v.Applied():] {
		receiver.apply(entry)
	}
	if receiver.checksum() != want.checksum() {
		t.Error("the replicas differ")
	}
}
