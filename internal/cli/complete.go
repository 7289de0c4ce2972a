package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/cluster"
)

// completeTimeout limits how long a shell waits for completions.
const completeTimeout = time.Second

// completion is the function that cobra calls to get the possible next words.
type completion func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective)

// names fetches names from the node. It returns nil on any error, because shell completion cannot
// show errors.
func (o *options) names(of func(*cluster.State) []string) []string {
	ctx, cancel := context.WithTimeout(context.Background(), completeTimeout)
	defer cancel()
	c, err := o.client()
	if err != nil {
		return nil
	}
	defer c.Close()
	s, err := c.State(ctx)
	if err != nil {
		return nil
	}
	return of(s)
}

// complete completes each positional argument with the function at that position. A nil function
// completes nothing.
func (o *options) complete(positions ...func(*cluster.State) []string) completion {
	return func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(positions) || positions[len(args)] == nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.names(positions[len(args)]), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeFlag completes the value of a flag.
func (o *options) completeFlag(cmd *cobra.Command, flag string, of func(*cluster.State) []string) {
	// This fails only for a nonexistent flag, which the tests would catch.
	_ = cmd.RegisterFlagCompletionFunc(flag, func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return o.names(of), cobra.ShellCompDirectiveNoFileComp
	})
}

func volumeNames(s *cluster.State) []string {
	var names []string
	for i := range s.Volumes {
		names = append(names, s.Volumes[i].Spec.Name)
	}
	return names
}

func nodeNames(s *cluster.State) []string {
	var names []string
	for i := range s.Nodes {
		names = append(names, s.Nodes[i].Name)
	}
	return names
}

func dataNodeNames(s *cluster.State) []string { return s.NodeNames() }

func tokenIDs(s *cluster.State) []string {
	var ids []string
	for i := range s.Tokens {
		ids = append(ids, s.Tokens[i].ID)
	}
	return ids
}

func certSerials(s *cluster.State) []string {
	var serials []string
	for i := range s.Certificates {
		if !s.IsRevoked(0, s.Certificates[i].Serial) {
			serials = append(serials, s.Certificates[i].Serial)
		}
	}
	return serials
}

func exportPaths(s *cluster.State) []string {
	var paths []string
	for i := range s.Volumes {
		for _, e := range s.Volumes[i].Spec.Exports {
			paths = append(paths, e.Path)
		}
	}
	return paths
}
