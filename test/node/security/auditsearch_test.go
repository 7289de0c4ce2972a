package security

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

// heldTrailStore keeps the audit log's writer from reading its records while held is set.
type heldTrailStore struct {
	store.Store
	held *atomic.Bool
}

func (s heldTrailStore) SnapshotMeta() (store.MetaSnapshot, error) {
	snapshot, err := s.Store.SnapshotMeta()
	return heldTrail{snapshot, s.held}, err
}

type heldTrail struct {
	store.MetaSnapshot
	held *atomic.Bool
}

func (s heldTrail) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	for s.held.Load() && bytes.Equal(hi, schema.AuditKey(math.MaxUint64)) {
		time.Sleep(time.Second)
	}
	return s.MetaSnapshot.Scan(lo, hi, fn)
}

// TestAuditSearchWithSlowWriter checks that a backlog does not keep the log from being searched.
func TestAuditSearchWithSlowWriter(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var held atomic.Bool
		defer held.Store(false)
		tuning := nodetest.SmallLogs
		tuning.Store = func(_, _ string, st store.Store) store.Store { return heldTrailStore{st, &held} }
		options := nodetest.Options{Roles: nodetest.OneDataNode, Tuning: tuning, Exports: hostileExports}
		c := nodetest.NewWithVolume(t, options)

		wantNewest := func(op string, count int) {
			t.Helper()
			found, err := c.Nodes[0].API().Audit(c.Context(), "v", api.AuditOptions{Op: "create"})
			c.Must(err)
			if len(found.Records) != count || found.Records[count-1].Op != op {
				t.Fatalf("found %+v, want %d records that end with a %s", found.Records, count, op)
			}
		}

		client := c.Mount("3", "/data")
		c.MustWrite(client, "before", []byte("x"))
		wantNewest(schema.AuditCreate, 1)

		held.Store(true)
		c.MustWrite(client, "during", []byte("x"))
		wantNewest(schema.AuditGap, 2)

		held.Store(false)
		wantNewest(schema.AuditCreate, 2)
	})
}

// TestRefusalsAreLimited checks that one user cannot fill the audit log with refused changes.
func TestRefusalsAreLimited(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode, Exports: hostileExports})
		root := c.Mount("3", "/data")
		closed, err := root.Mkdir(c.Context(), root.Root(), "closed", 0o700)
		c.Must(err)

		auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: 7, GID: 7}
		user, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/data", Version: "3", Auth: auth})
		c.Must(err)
		const attempts, perSecond = 600, 100
		began := time.Now()
		for range attempts {
			if _, err := user.Mkdir(c.Context(), closed, "x", 0o700); err == nil {
				t.Fatal("a user has written to root's directory")
			}
		}
		limit := perSecond * (int(time.Since(began)/time.Second) + 2)
		// The gap for the omitted refusals follows those that are recorded.
		nodetest.Await(t, func() bool {
			gaps, _ := c.Nodes[0].API().Audit(c.Context(), "v", api.AuditOptions{Op: schema.AuditGap})
			return strings.Contains(fmt.Sprint(gaps.Records), "refusals were not recorded")
		}, func() string { return "the audit log does not say that refusals were omitted" })

		found, err := c.Nodes[0].API().Audit(c.Context(), "v", api.AuditOptions{Op: "refused", Limit: attempts})
		c.Must(err)
		if count := len(found.Records); count < perSecond || count > limit || limit >= attempts {
			t.Errorf("%d of %d refusals are recorded, want %d to %d", count, attempts, perSecond, limit)
		}
	})
}
