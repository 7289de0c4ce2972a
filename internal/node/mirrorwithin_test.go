package node_test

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
		c := newSite(t, oneDataNode, nil)
		mounted := c.Mount("3", "/data")
		c.MustWrite(mounted, "f", []byte("first"))
		c.putSecret("move.pem", c.mirrorCertificate("move"))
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

		c.setOffsite(nil, []config.Mirror{{
			Export:          "/data",
			To:              []string{c.Nodes[0].Peer},
			CertificateFile: "move.pem",
			ToVolume:        "w",
			ToExport:        "/moved",
		}})
		c.mustMirror(api.MirrorSync)
		c.MustWrite(mounted, "f", []byte("second"))
		c.mustMirror(api.MirrorDemote)
		onTarget(api.MirrorPromote)

		c.Addr = address
		moved := c.Mount("3", "/moved")
		c.MustRead(moved, "f", []byte("second"))
		c.MustWrite(moved, "f", []byte("written again"))
	})
}
