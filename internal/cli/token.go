package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// tokenFlags are the flags that configure a join token.
type tokenFlags struct {
	role     string
	lifetime time.Duration
}

const defaultTokenLifetime = time.Hour

func (f *tokenFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.role, "role", string(cluster.RoleData), "`role` of the node: data, or witness for a node that votes but holds no data")
	// This fails only for a nonexistent flag.
	_ = cmd.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{string(cluster.RoleData), string(cluster.RoleWitness)}, cobra.ShellCompDirectiveNoFileComp))
	f.registerLifetime(cmd)
}

func (f *tokenFlags) registerLifetime(cmd *cobra.Command) {
	durationVar(cmd.Flags(), &f.lifetime, "lifetime", defaultTokenLifetime, time.Second, longest, "how long the token is valid")
}

func newToken(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "token",
		Aliases: []string{"tokens"},
		Short:   "Manage the tokens that let machines join",
		Long: `A token lets one machine join the cluster, once, within a limited time. It also identifies the
cluster, so that the machine cannot join the wrong one. A token is all it takes to add a node, so
treat it like a password.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast token create\n  holdfast token list\n  holdfast token remove abcdefgh",
	}
	cmd.AddCommand(newTokenCreate(o), newTokenList(o), newTokenRemove(o))
	return cmd
}

func newTokenCreate(o *options) *cobra.Command {
	var flags tokenFlags
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a token for one machine",
		Long: `Create a token that lets one machine join, and print the command to run there. The token is shown
only once, because the cluster stores only its hash.

Exit code: 0 if the token was created, 1 otherwise.`,
		Example: "  holdfast token create\n  holdfast token create --role witness --lifetime 24h\n  holdfast token create -o json | jq -r .token",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return createToken(cmd, o, api.TokenRequest{Role: flags.role, Lifetime: flags.lifetime}, "")
		},
	}
	flags.register(cmd)
	return cmd
}

// createToken creates a token and prints how to use it. The machine joins at address or, if that is
// empty, at the node that created the token.
func createToken(cmd *cobra.Command, o *options, req api.TokenRequest, address string) error {
	res, err := ask(cmd, o, func(ctx context.Context, c *api.Client) (api.TokenResult, error) { return c.Token(ctx, req) })
	if err != nil {
		return err
	}
	if address != "" {
		res.Address = address
	}
	return o.print(res, func() error {
		what, name := "will become a data node", ""
		if req.Role == string(cluster.RoleWitness) {
			what = "will become a witness"
		}
		if req.Replaces != "" {
			what, name = "will replace node "+req.Replaces, " --name "+req.Replaces
		}
		fmt.Fprintf(o.out, "On the machine that %s, run this as root before %s:\n\n", what, timeText(res.Expires))
		fmt.Fprintf(o.out, "  holdfast join %s --token %s%s\n\n", res.Address, res.Token, name)
		fmt.Fprintf(o.out, "The token %s can be used once and is not shown again. `--token -` reads it from the terminal, which keeps it out of the process list.\n", res.ID)
		return nil
	})
}

func newTokenList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the unused tokens",
		Long: `List the unused tokens. Their secret values are not shown, because the cluster stores only hashes.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast token list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			state, err := ask(cmd, o, o.state)
			if err != nil {
				return err
			}
			tokens := []cluster.Token{}
			for _, t := range state.Tokens {
				if t.Expires.After(time.Now()) {
					tokens = append(tokens, t)
				}
			}
			return printList(o, tokens, "there are no tokens: create one with `holdfast token create`", []string{"TOKEN", "ROLE", "REPLACES", "UNTIL"},
				func(t cluster.Token) []any { return []any{t.ID, t.Role, t.Replaces, timeText(t.Expires)} })
		},
	}
}

func newTokenRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "remove ID",
		Aliases: []string{"rm"},
		Short:   "Withdraw a token",
		Long: `Withdraw an unused token.

Exit code: 0 if the token can no longer be used, 1 otherwise.`,
		Example:           "  holdfast token remove abcdefgh",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(tokenIDs),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := o.do(cmd, cluster.Command{RemoveToken: &cluster.RemoveToken{ID: strings.TrimSpace(args[0])}})
			if err != nil {
				return err
			}
			return o.print(res, func() error { o.sayf("token %s is withdrawn", args[0]); return nil })
		},
	}
}

// number formats a node's ID for display, without the witness bit.
func number(id uint64) string { return fmt.Sprint(id &^ replica.WitnessBit) }
