package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
)

func newKeys(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "keys",
		Short: "Manage a volume's Kerberos keytab and TLS certificates",
		Long: `Kerberos needs a keytab for the name by which clients mount the volume. TLS works without any
keys, with certificates from the cluster's own authority, but you can give a volume yours. Keys are
given once, on any data node, and are stored encrypted.

Exit code: 2 without a subcommand.`,
		Example: "  holdfast volume keys set main --keytab nfs.keytab\n  holdfast volume keys show main",
	}
	cmd.AddCommand(newKeysShow(o), newKeysSet(o))
	return cmd
}

func newKeysShow(o *options) *cobra.Command {
	var authority bool
	cmd := &cobra.Command{
		Use:   "show VOLUME",
		Short: "Show a volume's principals and certificates",
		Long: `Show the principals and versions in a volume's keytab, and its TLS certificates. No secret is shown.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: `  holdfast volume keys show main
  holdfast volume keys show main --authority > holdfast-ca.pem`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			keys, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Keys, error) {
				return c.Keys(ctx, args[0])
			})
			if err != nil {
				return err
			}

			if authority && !o.json() {
				o.sayf("%s", strings.TrimSpace(keys.Authority))
				return nil
			}
			return o.printKeys(&keys)
		},
	}

	cmd.Flags().BoolVar(&authority, "authority", false,
		"print only the certificate of the cluster's authority for NFS, which clients must trust")
	return cmd
}

func newKeysSet(o *options) *cobra.Command {
	var keytab, certificate, key, clientCA string
	var request api.KeysRequest

	cmd := &cobra.Command{
		Use:   "set VOLUME",
		Short: "Give a volume a keytab or certificates, or remove them",
		Long: `Give a volume a Kerberos keytab, a TLS certificate, or authorities for the certificates of its clients.
Renewing them does not interrupt mounted clients. If the change takes away a key or an authority that
clients use, the command lists those clients, and says what they must do.

Only the AES keys of nfs/HOST principals are taken from a keytab. The previous version of each is
kept, because clients still have tickets for it; add --remove keytab to drop it. That stops all
Kerberos clients until they restart rpc-gssd, and their users until they run kinit.

Exit code: 0 if the keys were changed, 1 otherwise.`,
		Example: `  holdfast volume keys set main --keytab nfs.keytab
  holdfast volume keys set main --certificate fullchain.pem --key privkey.pem --client-ca clients.pem
  holdfast volume keys set main --remove certificate`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case keytab+certificate+clientCA == "" && len(request.Remove) == 0:
				return usagef("nothing to change: give --keytab, --certificate, --client-ca or --remove")
			case key != "" && certificate == "":
				return usagef("--key needs --certificate")
			}

			var err error
			request.Keytab, err = readKeyFile(keytab)
			if err != nil {
				return err
			}
			certificatePEM, err := readKeyFile(certificate)
			if err != nil {
				return err
			}
			keyPEM, err := readKeyFile(key)
			if err != nil {
				return err
			}
			clientCAPEM, err := readKeyFile(clientCA)
			if err != nil {
				return err
			}

			request.ClientCA = string(clientCAPEM)
			// The API takes the certificate and its private key as one PEM text.
			request.Certificate = strings.TrimSpace(string(certificatePEM) + "\n" + string(keyPEM))

			keys, err := ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Keys, error) {
				return c.SetKeys(ctx, args[0], request)
			})
			if err != nil {
				return err
			}
			return o.printKeys(&keys)
		},
	}

	flags := cmd.Flags()
	flags.StringVar(&keytab, "keytab", "",
		"`file` with the keys of nfs/HOST, where HOST is the name that clients mount")
	flags.StringVar(&certificate, "certificate", "", "PEM `file` with the server's certificate and its chain")
	flags.StringVar(&key, "key", "",
		"PEM `file` with the certificate's private key, unless the certificate's file has it")
	flags.StringVar(&clientCA, "client-ca", "",
		"PEM `file` with authorities whose certificates are accepted for xprtsec=mtls, besides the cluster's")
	flags.StringSliceVar(&request.Remove, "remove", nil, "`keys` to remove: keytab, certificate or client-ca")
	completeValues(cmd, "remove", api.KeyKeytab, api.KeyCertificate, api.KeyClientCA)
	return cmd
}

// maxKeyFileBytes is more than a node accepts.
const maxKeyFileBytes = 128 << 10

// readKeyFile returns the content of a file, or nil for the name "".
func readKeyFile(name string) ([]byte, error) {
	if name == "" {
		return nil, nil
	}

	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	// One byte beyond the limit shows whether the file is too large.
	content, err := io.ReadAll(io.LimitReader(f, maxKeyFileBytes+1))
	switch {
	case err != nil:
		return nil, err
	case len(content) == 0:
		return nil, fmt.Errorf("%s is empty", name)
	case len(content) > maxKeyFileBytes:
		return nil, fmt.Errorf("%s is too large for a keytab or a certificate", name)
	default:
		return content, nil
	}
}

func (o *options) printKeys(keys *api.Keys) error {
	for _, w := range keys.Warnings {
		fmt.Fprintln(o.errOut, "warning: "+w)
	}

	return o.print(keys, func() error {
		line := func(name, format string, args ...any) {
			o.sayf("%-12s %s", name, api.Printable(fmt.Sprintf(format, args...)))
		}

		if len(keys.Keytab) == 0 {
			line("keytab", "none")
		}
		for _, k := range keys.Keytab {
			line("keytab", "%s, version %d, %s", k.Principal, k.Version, k.Type)
		}

		if c := keys.Certificate; c != nil {
			names := cmp.Or(strings.Join(c.Names, " "), c.Subject)
			line("certificate", "for %s, from %s, valid until %s", names, c.Issuer, timeText(c.Expires))
		} else {
			line("certificate", "from the cluster's authority, for the volume's addresses and host names")
		}

		line("client CA", "the cluster's authority")
		for _, c := range keys.ClientCAs {
			line("client CA", "%s, valid until %s", c.Subject, timeText(c.Expires))
		}
		return nil
	})
}
