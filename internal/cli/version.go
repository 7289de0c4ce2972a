package cli

import (
	"runtime"

	"github.com/spf13/cobra"

	"holdfast/internal/base/clusterversion"
)

// versionOutput is the JSON output of version.
type versionOutput struct {
	Release        string `json:"release"`
	ClusterVersion uint32 `json:"cluster_version"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
}

func newVersion(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the release of this program",
		Long: `Print the release of this program, and the newest cluster version that it supports.
` + "`holdfast status`" + ` shows which releases the nodes run.

Exit code: 0.`,
		Example: "  holdfast version\n  holdfast version -o json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			v := versionOutput{
				Release:        o.release,
				ClusterVersion: clusterversion.Newest,
				Go:             runtime.Version(),
				Platform:       runtime.GOOS + "/" + runtime.GOARCH,
			}
			return o.print(v, func() error {
				o.sayf("holdfast %s, cluster version %d, %s, %s", v.Release, v.ClusterVersion, v.Go, v.Platform)
				return nil
			})
		},
	}
}
