package security

import (
	"context"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/drill"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestDelistedLockHolder takes one export from a client that holds a lock there. Another export
// still admits it, so it can renew its lease.
func TestDelistedLockHolder(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		client := c.Mount("4.1", "/data").(*nfsclient.V4)
		file, err := client.OpenFile(c.Context(), client.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Guarded})
		c.Must(err)
		c.Must(file.Lock(c.Context(), "p", nfsclient.WriteLock, 0, 1))

		c.ChangeVolume(func(v *config.VolumeSpec) {
			other := v.Exports[0]
			other.Path = "/other"
			v.Exports[0].Clients = []config.Client{{Match: "192.0.2.1", Options: []string{"rw"}}}
			v.Exports = append(v.Exports, other)
		})
		nodetest.Await(t, func() bool {
			_, err := client.GetAttr(c.Context(), file.Handle())
			return err != nil
		}, func() string { return "the export still admits the client" })

		c.ExpectAlert(c.Nodes[0], "client-refused")
	})
}

// TestLostAccessNamesClients changes exports under a mounted client, through a node that does not
// lead the volume.
func TestLostAccessNamesClients(t *testing.T) {
	admit := func(match string, options ...string) []config.Client {
		return []config.Client{{Match: match, Options: append(options, "insecure")}}
	}
	usual := admit("*", "rw", "no_root_squash")

	for _, version := range []string{"3", "4.1"} {
		t.Run(version, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) {
				c := nodetest.NewWithVolume(t, nodetest.Options{})
				// set gives an export a list of clients, or removes it if that is nil.
				set := func(path string, clients []config.Client) (warnings string) {
					return warningsOf(c, func(ctx context.Context) (err error) {
						node := c.Other(c.Leader()).API()
						if clients == nil {
							_, err = node.DeleteExport(ctx, "v", path)
							return err
						}
						export := config.Export{Path: path, Mode: 0o777, Clients: clients}
						_, err = node.UpdateExport(ctx, "v", api.ExportRequest{Export: export})
						return err
					})
				}
				_, err := c.Leader().API().AddExport(c.Context(), "v", config.Export{Path: "/unused", Clients: usual})
				c.Must(err)
				set("/data", usual)
				c.MustWrite(c.Mount(version, "/data"), "f", nil)

				for _, tt := range []struct {
					path    string
					clients []config.Client
					want    string
				}{
					{"/data", append(admit("192.0.2.1", "ro"), usual...), ""},
					{"/unused", nil, ""},
					{"/data", admit("192.0.2.1", "rw"), "/data no longer admits them"},
					{"/data", admit("*", "ro", "no_root_squash"), "/data is now read-only"},
					{"/data", admit("*", "rw"), "anonymous user"},
					{"/data", admit("*", "sec=sys", "rw", "no_root_squash", "xprtsec=tls"), "xprtsec=tls"},
					{"/data", nil, "/data no longer admits them"},
				} {
					got := set(tt.path, tt.clients)
					namesClient := strings.Contains(got, "this affects the clients 10.0.0.200,")
					if namesClient != (tt.want != "") || !strings.Contains(got, tt.want) {
						t.Errorf("giving %s the clients %v warns %q, want %q", tt.path, tt.clients, got, tt.want)
					}
					if tt.clients == nil {
						continue
					}
					if got := set(tt.path, usual); strings.Contains(got, "affect") {
						t.Errorf("giving the access back warns %q, want no clients", got)
					}
				}
			})
		})
	}
}

// A new leader cannot know which export an idle client has mounted.
func TestLostAccessNamesIdleClient(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		scratch := c.Spec().Exports[0]
		scratch.Path = "/" + drill.FilePrefix + "1"
		_, err := c.Leader().API().AddExport(c.Context(), "v", scratch)
		c.Must(err)
		c.Mount("4.1", "/data")
		c.Transfer(c.Other(c.Leader()))
		time.Sleep(90 * time.Second) // the client renews its lease

		if got := warningsOf(c, func(ctx context.Context) error {
			_, err := c.Leader().API().DestroyExport(ctx, "v", scratch.Path)
			return err
		}); strings.Contains(got, "clients") {
			t.Errorf("removing the temporary export of a drill warns %q, want no client", got)
		}

		got := warningsOf(c, func(ctx context.Context) error {
			_, err := c.Leader().API().DeleteExport(ctx, "v", "/data")
			return err
		})
		if !strings.Contains(got, "may affect the clients 10.0.0.200, because export /data no longer admits") {
			t.Errorf("removing the export warns %q, want the idle client", got)
		}
	})
}
