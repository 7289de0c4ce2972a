package backups

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestMirrorWithinCluster moves an export to another volume and path, as the manual describes.
func TestMirrorWithinCluster(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		mounted := c.Mount("3", "/data")
		c.MustWrite(mounted, "f", []byte("first"))
		c.PutSecret("move.pem", c.MirrorCertificate("move"))
		onTarget := func(action api.MirrorAction) {
			_, err := c.Nodes[0].API().Mirror(c.Context(), "w", api.MirrorRequest{Export: "/moved", Action: action})
			c.Must(err)
		}

		address := c.Network + ".101:12049"
		target := c.SpecAt("w", address)
		target.Exports[0].Path = "/moved"
		target.Mirrors = []config.Mirror{{Export: "/moved", Accept: "move"}}
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: target}})
		onTarget(api.MirrorDemote)

		c.SetOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{c.Nodes[0].Peer},
			CertificateFile: "move.pem",
			ToVolume:        "w",
			ToExport:        "/moved",
		}})
		c.MustMirror(api.MirrorSync)
		c.MustWrite(mounted, "f", []byte("second"))
		c.MustMirror(api.MirrorDemote)
		onTarget(api.MirrorPromote)

		c.Addr = address
		moved := c.Mount("3", "/moved")
		c.MustRead(moved, "f", []byte("second"))
		c.MustWrite(moved, "f", []byte("written again"))
	})
}
