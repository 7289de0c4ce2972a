package security

import (
	"testing"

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
