package node

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/nfsclient"
)

// faultyStore calls fault before some of its operations.
type faultyStore struct {
	store.Store
	fault func(op string) error
}

func (s faultyStore) Get(key []byte) ([]byte, error) {
	if string(key) == "mstate" {
		if err := s.fault("open"); err != nil {
			return nil, err
		}
	}
	return s.Store.Get(key)
}

func (s faultyStore) WriteObject(id uint64, off int64, data []byte) error {
	if err := s.fault("apply"); err != nil {
		return err
	}
	return s.Store.WriteObject(id, off, data)
}

func (s faultyStore) ReadObject(id uint64, off int64, buf []byte) error {
	if err := s.fault("read"); err != nil {
		return err
	}
	return s.Store.ReadObject(id, off, buf)
}

// TestBadVolumeStopsAlone breaks one of a node's two volumes. The node must raise an alert and
// serve the other, also after a restart, and be able to delete the bad one.
func TestBadVolumeStopsAlone(t *testing.T) {
	for _, tt := range []struct {
		name, op string
		panics   bool
	}{
		{"error in apply", "apply", false},
		{"panic in apply", "apply", true},
		{"panic in a read", "read", true},
		{"panic while opening", "open", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			checkGoroutines(t)
			var opened atomic.Int32
			var sick atomic.Bool
			tune := testTuning
			tune.store = func(_ string, st store.Store) store.Store {
				if opened.Add(1)%2 == 0 { // each start opens the volumes in order
					return st
				}
				return faultyStore{st, func(op string) error {
					switch {
					case op != tt.op || !sick.Load():
						return nil
					case tt.panics:
						panic("injected fault")
					}
					return errors.New("injected fault")
				}}
			}
			c := newCluster(t, clusterOptions{roles: []cluster.Role{cluster.RoleData}, tuning: tune, panics: tt.panics}).startAll()
			n, content := c.nodes[0], make([]byte, 64<<10)
			bad := c.mount("3", "/data")
			c.mustWrite(bad, "f", content)
			file, err := bad.Open(c.context(), bad.Root(), "f", nfsclient.OpenOptions{Read: true})
			if err != nil {
				t.Fatal(err)
			}
			c.addr = c.network + ".101:2049"
			spec := c.spec()
			spec.Name = "w"
			c.mustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
			good := c.mount("3", "/data")
			stopped := func() {
				t.Helper()
				await(t, testTimeout, func() bool {
					found := c.alerts(n, "replica-damaged")
					return len(found) == 1 && strings.Contains(found[0].Detail, "injected fault")
				}, func() string { return "no alert names the fault" })
				c.mustWrite(good, "f", content)
				c.mustRead(good, "f", content)
			}

			sick.Store(true)
			if tt.op != "open" {
				ctx, cancel := context.WithCancel(c.context())
				unanswered := make(chan struct{})
				go func() {
					defer close(unanswered)
					if tt.op == "read" {
						_, _, _ = file.Read(ctx, make([]byte, len(content)), 0)
					} else {
						_ = file.Write(ctx, content, 0, nfsclient.FileSync)
					}
				}()
				stopped()
				cancel()
				<-unanswered
			}
			if tt.op != "read" { // the fault recurs without a client request
				c.mustStop(n)
				c.start(n)
				stopped()
			}
			c.mustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
			await(t, testTimeout, func() bool { return len(c.alerts(n, "replica-damaged")) == 0 }, func() string { return "the alert stays" })
			c.mustRead(good, "f", content)
			c.mustStop(n)
		})
	}
}
