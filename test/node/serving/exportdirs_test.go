package serving

import (
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/dataset"
	"holdfast/test/nodetest"
)

// TestWarningsAboutExportDirectories covers the changes that a directory's past defeats.
func TestWarningsAboutExportDirectories(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewSite(t, nodetest.OneDataNode, nil)
		ctx := c.Context()
		admin := c.Leader().API()
		warns := func(change api.Change, err error) bool {
			c.Must(err)
			return slices.ContainsFunc(change.Warnings, func(warning string) bool {
				return strings.Contains(warning, "keeps its owner") || strings.Contains(warning, "stays closed")
			})
		}

		inner := config.NewExport("/data/inner")
		inner.Clients = c.Spec().Exports[0].Clients
		inner.Mode = 0o700
		if warns(admin.AddExport(ctx, "v", inner)) || warns(admin.DeleteExport(ctx, "v", inner.Path)) {
			t.Error("a new directory: got a warning, want none")
		}
		if !warns(admin.AddExport(ctx, "v", inner)) {
			t.Error("a mode for an existing directory: got no warning, want one")
		}

		prepare := dataset.Command{Destroy: &dataset.Destroy{Path: inner.Path, Prepare: true}}
		_, err := peerapi.OpExec.CallNamed(ctx, admin.Conn, "v", prepare.Encode())
		c.Must(err)
		if !warns(admin.DeleteExport(ctx, "v", inner.Path)) {
			t.Error("a removal after an interrupted deletion: got no warning, want one")
		}
	})
}
