package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newConfigSecret(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "secret",
		Short: "Store the secrets of channels, backups and mirrors in the cluster",
		Long: `A stored secret reaches all data nodes, including later ones. Write secret:NAME where a channel, a
backup job or a mirror takes the name of a file. No command shows the value again.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast config secret set main-key --kind backup-key < main.key
  holdfast config secret list`,
	}
	cmd.AddCommand(newSecretSet(o), newSecretList(o), newSecretRemove(o))
	return cmd
}

func newSecretSet(o *options) *cobra.Command {
	var request api.SecretRequest
	cmd := &cobra.Command{
		Use:   "set NAME --kind KIND",
		Short: "Store a secret from standard input",
		Long: `Store a secret from standard input. On a terminal, the command asks for a URL or a password. The kind
determines which setting can use the secret:

  webhook-url         --webhook-file      a URL
  mail-password       --password-file     a password on one line
  s3-credentials      --credentials-file  the lines aws_access_key_id= and aws_secret_access_key=
  backup-key          --key-file          at least 32 random characters
  mirror-certificate  --certificate-file  the file that the other cluster has issued

Keep a copy of a backup key outside the cluster. A key that a job uses cannot be replaced: store
another, and run ` + "`holdfast backup change-key`" + `.

Exit code: 0 if the secret was stored, 2 if the name, kind or value is unsuitable, 1 otherwise.`,
		Example: `  holdfast config secret set main-key --kind backup-key < main.key
  holdfast config secret set smtp --kind mail-password --replace`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeSecrets(o),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(config.SecretKinds, request.Kind) {
				return usagef("specify --kind, as one of %s", api.List(config.SecretKinds))
			}
			value, err := readSecretValue(cmd.Context(), o, config.SecretKind(request.Kind))
			if err != nil {
				return fmt.Errorf("read the secret: %w", err)
			}

			request.Value = value
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.SetSecret(ctx, args[0], request)
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("secret %s was stored: use it as secret:%[1]s", args[0])
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&request.Kind, "kind", "", "`kind` of secret, from the list above")
	completeValues(cmd, "kind", config.SecretKinds...)
	cmd.Flags().BoolVar(&request.Replace, "replace", false, "overwrite a secret of the same name and kind")
	return cmd
}

// readSecretValue reads a secret from standard input, without showing it on a terminal.
func readSecretValue(ctx context.Context, o *options, kind config.SecretKind) (string, error) {
	if f, ok := o.in.(*os.File); ok && isTerminal(f) {
		// The other kinds have several lines, or must not differ from the user's copy by a typo.
		if kind != config.WebhookURL && kind != config.MailPassword {
			return "", usagef("it must come from a file: add < FILE to the command")
		}
		return o.readHidden(ctx, f, "Value: ")
	}

	// The extra byte makes the node refuse a value that is too long.
	value, err := interruptible(ctx, func() ([]byte, error) {
		return io.ReadAll(io.LimitReader(o.in, api.MaxSecretBytes+1))
	})
	return string(value), err
}

func newSecretList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the stored secrets, without their values",
		Long: `List the stored secrets, and the channels, backup jobs and mirrors that use them.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast config secret list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := query(cmd, o, (*client.Client).Secrets)
			if err != nil {
				return err
			}

			columns := []string{"SECRET", "KIND", "CHANGED", "USED BY"}
			row := func(s api.Secret) []any {
				return []any{s.Name, s.Kind, timeText(s.Changed), printable(strings.Join(s.UsedBy, ", "))}
			}
			return printList(o, all, "there are no secrets: store one with `holdfast config secret set`", columns, row)
		},
	}
}

func newSecretRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a stored secret that is not in use",
		Long: `Remove a stored secret that no channel, backup job or mirror uses. Backups that were encrypted with a
removed key can be read only with your own copy of it.

Exit code: 0 if the secret was removed, 1 otherwise.`,
		Example:           "  holdfast config secret remove chat",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeSecrets(o),
		RunE: func(cmd *cobra.Command, args []string) error {
			res, err := o.change(cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
				return c.RemoveSecret(ctx, args[0])
			})
			if err != nil {
				return err
			}
			return o.print(res, func() error {
				o.sayf("secret %s was removed", args[0])
				return nil
			})
		},
	}
}

func completeSecrets(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return completeFrom(cmd, o, (*client.Client).Secrets, func(all []api.Secret) []string {
			return namesOf(all, func(s api.Secret) string { return s.Name })
		})
	}
}
