package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

// tokenFlags are the flags that configure a join token.
type tokenFlags struct {
	role     string
	lifetime time.Duration
}

const defaultTokenLifetime = time.Hour

func (f *tokenFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.role, "role", api.RoleData,
		"`role` of the node: data, or witness for a node that votes but holds no data")
	completeValues(cmd, "role", api.RoleData, api.RoleWitness)
	f.registerLifetime(cmd)
}

func (f *tokenFlags) registerLifetime(cmd *cobra.Command) {
	durationVar(cmd.Flags(), &f.lifetime, "lifetime", defaultTokenLifetime, time.Second, maxDuration,
		"how long the token is valid")
}

func newToken(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "List and withdraw the tokens that let machines join",
		Long: `A token lets one machine join the cluster, once, within a limited time. It also identifies the
cluster, so that the machine cannot join the wrong one. A token is all it takes to add a node, so
treat it like a password. ` + "`holdfast node add`" + ` creates one.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast node token list\n  holdfast node token remove abcdefgh",
	}
	cmd.AddCommand(newTokenList(o), newTokenRemove(o))
	return cmd
}

// createToken creates a token and prints how to use it.
func createToken(cmd *cobra.Command, o *options, req api.TokenRequest) error {
	res, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.TokenResult, error) {
		return c.CreateToken(ctx, req)
	})
	if err != nil {
		return err
	}

	o.warn(res.Warnings)
	return o.print(res, func() error {
		what := "will become a data node"
		name := ""
		if req.Role == api.RoleWitness {
			what = "will become a witness"
		}
		if req.Replaces != "" {
			what = "will replace node " + req.Replaces
			name = " --name " + req.Replaces
		}

		fmt.Fprintf(o.out, "On the machine that %s, run this as root before %s:\n\n", what, timeText(res.Expires))
		fmt.Fprintf(o.out, "  holdfast join %s --token %s%s\n\n", res.Address, res.Token, name)
		fmt.Fprintf(o.out, "The token can be used once, and is not shown again. Its ID is %s.\n"+
			"`--token -` reads the token from the terminal, which keeps it out of the process list.\n", res.ID)
		if res.HasKeys {
			o.suggestRotation(req.Replaces)
		}
		return nil
	})
}

func newTokenList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the unused tokens",
		Long: `List the unused tokens. Their secret values are not shown, because the cluster stores only hashes.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast node token list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			tokens, err := query(cmd, o, (*client.Client).Tokens)
			if err != nil {
				return err
			}

			const none = "there are no join tokens: create one with `holdfast node add`, or see `holdfast user list` " +
				"for API tokens"
			return printList(o, tokens, none, []string{"TOKEN", "ROLE", "REPLACES", "EXPIRES"},
				func(t api.Token) []any { return []any{t.ID, t.Role, t.Replaces, timeText(t.Expires)} })
		},
	}
}

func newTokenRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove ID",
		Short: "Withdraw a token",
		Long: `Withdraw an unused token.

Exit code: 0 if the token can no longer be used, 1 otherwise.`,
		Example:           "  holdfast node token remove abcdefgh",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeTokens,
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.DeleteToken(ctx, strings.TrimSpace(args[0]))
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("token %s is withdrawn", args[0])
				return nil
			})
		},
	}
}

// number formats a node's ID for display, without the witness bit.
func number(id uint64) string { return fmt.Sprint(id &^ api.WitnessBit) }
