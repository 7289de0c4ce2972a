package damage

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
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
		nodetest.Subtest(t, tt.name, func(t *testing.T) {
			var sick atomic.Bool
			fault := func(op string) error {
				if op != tt.op || !sick.Load() {
					return nil
				}
				if tt.panics {
					panic("injected fault")
				}
				return errors.New("injected fault")
			}

			tuning := nodetest.SmallLogs
			tuning.Store = func(_, volume string, inner store.Store) store.Store {
				if volume == "w" {
					return inner
				}
				return faultyStore{Store: inner, fault: fault}
			}
			c := nodetest.NewWithVolume(t, nodetest.Options{
				Roles:  nodetest.OneDataNode,
				Tuning: tuning,
				Panics: tt.panics,
			})
			server := c.Nodes[0]

			content := make([]byte, 64<<10)
			bad := c.Mount("3", "/data")
			c.MustWrite(bad, "f", content)
			file, err := bad.Open(c.Context(), bad.Root(), "f", nfsclient.OpenOptions{Read: true})
			if err != nil {
				t.Fatal(err)
			}

			c.Addr = c.Network + ".101:2049"
			spec := c.Spec()
			spec.Name = "w"
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
			good := c.Mount("3", "/data")

			stopped := func() {
				t.Helper()
				nodetest.Await(t, func() bool {
					found := c.Alerts(server, "replica-damaged")
					return len(found) == 1 && strings.Contains(found[0].Detail, "injected fault")
				}, func() string { return "no alert names the fault" })
				c.MustWrite(good, "f", content)
				c.MustRead(good, "f", content)
			}

			sick.Store(true)
			if tt.op != "open" {
				ctx, cancel := context.WithCancel(c.Context())
				unanswered := make(chan struct{})
				go func() {
					defer close(unanswered)
					if tt.op == "read" {
						_, _, _ = file.Read(ctx, make([]byte, len(content)), 0)
					} else {
						_ = file.Write(ctx, content, 0)
					}
				}()
				stopped()
				cancel()
				<-unanswered
			}

			if tt.op != "read" { // the fault recurs without a client request
				c.MustStop(server)
				c.Start(server)
				stopped()
			}

			c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
			nodetest.Await(t, func() bool {
				return len(c.Alerts(server, "replica-damaged")) == 0
			}, func() string { return "the alert replica-damaged outlasts the volume" })
			c.MustRead(good, "f", content)
			c.MustStop(server)
		})
	}
}
