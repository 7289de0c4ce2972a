package cli

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// completeTimeout limits how long a shell waits for completions.
const completeTimeout = time.Second

// completion is the function that cobra calls to get the possible next words.
type completion func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective)

// completeFrom fetches a value from the node with list, and returns the completions that names
// extracts from that value. It returns none on any error, because shell completion cannot show
// errors.
func completeFrom[T any](
	cmd *cobra.Command, o *options, list func(*client.Client, context.Context) (T, error), names func(T) []string,
) ([]string, cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
	defer cancel()

	c, err := o.client()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer c.Close()

	listed, err := list(c, ctx)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return names(listed), cobra.ShellCompDirectiveNoFileComp
}

// names completes a word with names from the cluster's configuration.
func (o *options) names(cmd *cobra.Command, of func(*api.Config) []string) ([]string, cobra.ShellCompDirective) {
	return completeFrom(cmd, o, (*client.Client).Config, func(c api.Config) []string { return of(&c) })
}

// complete returns a completion function that completes the nth positional argument using
// positions[n]. A nil entry offers no completions.
func (o *options) complete(positions ...func(*api.Config) []string) completion {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(positions) || positions[len(args)] == nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.names(cmd, positions[len(args)])
	}
}

// completeFlag makes the shell complete a flag's value with the names that the function of finds in
// the cluster's configuration.
func (o *options) completeFlag(cmd *cobra.Command, flag string, of func(*api.Config) []string) {
	complete := func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return o.names(cmd, of)
	}
	// This fails only for a nonexistent flag, which the tests would catch.
	_ = cmd.RegisterFlagCompletionFunc(flag, complete)
}

// completeValues completes the value of a flag from a fixed list.
func completeValues(cmd *cobra.Command, flag string, values ...string) {
	// This fails only for a nonexistent flag.
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

// namesOf calls name for each element, and returns the results without surrounding white space. It
// omits empty results.
func namesOf[T any](all []T, name func(T) string) []string {
	var names []string
	for _, one := range all {
		names = append(names, name(one))
	}
	return words(names)
}

func volumeNames(c *api.Config) []string {
	return namesOf(c.Spec.Volumes, func(v config.VolumeSpec) string { return v.Name })
}

func groupNames(c *api.Config) []string {
	return namesOf(c.Spec.Groups, func(g config.GroupSpec) string { return g.Name })
}

func volumeAndGroupNames(c *api.Config) []string { return append(volumeNames(c), groupNames(c)...) }

func nodeNames(c *api.Config) []string {
	return namesOf(c.Members, func(m api.Member) string { return m.Name })
}

// dataPeers returns the addresses of the data nodes, by name.
func dataPeers(c *api.Config) map[string]string {
	peers := map[string]string{}
	for _, m := range c.Members {
		if m.Role == api.RoleData {
			peers[m.Name] = m.Peer
		}
	}
	return peers
}

func dataNodeNames(c *api.Config) []string { return slices.Sorted(maps.Keys(dataPeers(c))) }

func exportPaths(c *api.Config) []string {
	var all []string
	for i := range c.Spec.Volumes {
		all = append(all, c.Spec.Volumes[i].ExportPaths()...)
	}
	return all
}

func (o *options) completeTokens(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeFrom(cmd, o, (*client.Client).Tokens, func(all []api.Token) []string {
		return namesOf(all, func(t api.Token) string { return t.ID })
	})
}

func (o *options) completeSerials(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeFrom(cmd, o, (*client.Client).Certificates, func(all []api.Certificate) []string {
		all = slices.DeleteFunc(all, func(c api.Certificate) bool { return c.State == "revoked" })
		return namesOf(all, func(c api.Certificate) string { return c.Serial })
	})
}
